"""`txn delete-prefix` and `txn delete-range`."""

import pytest

import pytikv
from pytikv.client.txn.admin.range_deletes import delete_first
from tests.jobs.order_jobs import elsewhere
from tests.support.command_results import run

KEYS = [b"a", b"b1", b"b2", b"b3", b"c", b"\xff\xff"]


@pytest.fixture
def url(new_place, monkeypatch):
    monkeypatch.setattr("pytikv.client.txn.admin.range_deletes._MOST_PAIRS", 2)
    url = new_place("embedded v1").url
    with pytikv.TransactionClient.connect(url) as db:
        db.run(lambda txn: [txn.put(key, b"x" * 400) for key in KEYS])
    return url


def keys_at(url, ts=None):
    with pytikv.TransactionClient.connect(url) as db:
        return [key for key, _ in db.snapshot(ts).scan()], db.current_timestamp()


@pytest.mark.parametrize(
    ("words", "left"),
    [
        (["delete-prefix", "b"], [b"a", b"c", b"\xff\xff"]),
        (["delete-prefix", "", "--all"], []),
        (["delete-range", "b2", "c"], [b"a", b"b1", b"c", b"\xff\xff"]),
        (["delete-range", "b2", "", "--all"], [b"a", b"b1"]),
    ],
)
def test_the_keys_are_deleted_and_their_history_stays(url, words, left):
    _, before = keys_at(url)
    assert run("txn", *words, "--yes", "--json", "--url", url).stdout == f'{{"deleted": {len(KEYS) - len(left)}}}\n'
    assert (keys_at(url)[0], keys_at(url, before)[0]) == (left, KEYS)


@pytest.mark.parametrize(
    "words",
    [
        "delete-prefix b",
        "delete-prefix --yes",
        "delete-range c b --yes",
        "delete-prefix b get a --yes",
        "get a delete-prefix b --yes",
        "delete-prefix b --at 1 --yes",
    ],
)
def test_wrong_usage_deletes_nothing(url, words):
    assert run("txn", *words.split(), "--url", url).exit_code == 2
    assert keys_at(url)[0] == KEYS


def test_keys_that_others_insert_meanwhile_make_no_step_fail(url, monkeypatch):
    late = [b"b00"]

    def insert():
        with pytikv.connect(url) as other:
            while late:
                other.run(pytikv.Transaction.put, late.pop(), b"x")

    async def delete_beside_an_insert(txn, *limits):
        keys = await delete_first(txn, *limits)
        elsewhere(insert)
        return keys

    monkeypatch.setattr("pytikv.client.txn.admin.range_deletes.delete_first", delete_beside_an_insert)
    assert run("txn", "delete-prefix", "b", "--yes", "--attempts", "1", "--url", url).stdout == "deleted 3 keys\n"


def test_a_failure_half_way_says_so(url, monkeypatch):
    deleted = []

    # Real TiKV keeps the regions of earlier tests, so some steps find no keys.
    async def fail_after_some_keys(txn, *limits):
        keys = await delete_first(txn, *limits)
        if keys and deleted:
            raise pytikv.ServerError("too late")
        deleted.extend(keys)
        return keys

    monkeypatch.setattr("pytikv.client.txn.admin.range_deletes.delete_first", fail_after_some_keys)
    done = run("txn", "delete-prefix", "b", "--yes", "--url", url)
    assert (done.exit_code, done.stderr) == (
        4,
        "error: too late; at least 2 keys are deleted; run the command again for the rest\n",
    )
