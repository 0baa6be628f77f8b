"""What a transaction does when a call has very many keys, or conflicts use up its time."""

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from tests.support.rivals import as_rival

pytestmark = pytest.mark.python_version


@pytest.mark.long(on_tikv=True)
@pytest.mark.needs(Feature.LISTED_PESSIMISTIC_LOCKS)
def test_any_number_of_missing_keys_may_come_before_the_first_lock(db):
    keys = [b"%04d" % number for number in range(1500)]
    db.run(lambda txn: [txn.put(key, b"v") for key in (keys[1400], keys[1450])])
    with db.begin(pessimistic=True) as txn:
        assert txn.batch_get_for_update(keys, only_if_exists=True) == {keys[1400]: b"v", keys[1450]: b"v"}
        assert [(lock.key, lock.primary) for lock in db.list_locks()] == [(keys[1400],) * 2, (keys[1450], keys[1400])]


@pytest.mark.usefixtures("short_retry_locks")
def test_a_deadline_that_passes_after_conflicts_names_them(db):
    attempts = []

    def lose(txn):
        attempts.append(txn)
        txn.put(b"stock", b"mine")
        if len(attempts) == 4:
            raise pytikv.DeadlineExceeded("PD did not respond")
        with as_rival(), db.begin() as rival:
            rival.put(b"stock", b"theirs")

    with pytest.raises(pytikv.DeadlineExceeded, match=r"^the time ran out after 3 conflicts .*b'stock'.*Then: PD did"):
        db.run(lose, attempts=4)
