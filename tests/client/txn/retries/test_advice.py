"""A program that follows the advice of an error loses no update."""

import pytest

from pytikv.errors import WriteConflict
from tests.support.places import EMBEDDED
from tests.support.rivals import as_rival


def put(txn, key, value):
    txn.put(key, value)


def test_the_advice_to_lock_names_the_read_that_locks(db):
    def overtaken(txn):
        with as_rival():
            db.run(put, b"a", b"theirs")
        txn.put(b"a", b"mine")

    with pytest.raises(WriteConflict, match=r"get_for_update.*pessimistic=True"):
        db.run(overtaken, attempts=1, isolation="SI")


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("kind", [pytest.param("embedded", marks=EMBEDDED), "served"])
def test_writes_conflict_with_everything_since_a_given_start(new_place, kind, pessimistic):
    with new_place(kind).connect() as db:
        options = {"start_ts": db.current_timestamp(), "pessimistic": pessimistic, "attempts": 1}
        db.run(put, b"a", b"theirs")
        for write in (lambda txn: txn.put(b"a", b"mine"), lambda txn: txn.delete(b"a")):
            with pytest.raises(WriteConflict) as conflict:
                db.run(write, **options)
            assert "pessimistic" not in str(conflict.value)
        db.run(put, b"b", b"mine", **options)
        assert dict(db.snapshot().scan()) == {b"a": b"theirs", b"b": b"mine"}


def test_a_key_that_is_only_locked_may_be_newer_than_a_given_start(db):
    start_ts = db.current_timestamp()
    db.run(put, b"a", b"theirs")
    with db.begin(start_ts=start_ts, pessimistic=True) as txn:
        assert txn.get_for_update(b"a") == b"theirs"
