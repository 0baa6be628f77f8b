"""A direct commit validates the reads of a serializable transaction, and leaves every conflict to the protocol."""

import asyncio

import pytest

import pytikv
from pytikv.client.txn.serializable import read_log
from pytikv.client.txn.writes.committer import Committer
from pytikv.embedded import direct_commit
from pytikv.embedded.read_validation import ReadValidation
from pytikv.embedded.store import INLINE_KEYS

READS = {
    "key": lambda txn: txn.get(b"r2"),
    "missing key": lambda txn: txn.get(b"r3"),
    "range": lambda txn: list(txn.scan_prefix(b"r")),
    "keys of a range": lambda txn: list(txn.scan_prefix(b"r", keys_only=True)),
    "first pair": lambda txn: list(txn.scan_prefix(b"r", limit=1)),
    "last pair": lambda txn: list(txn.scan_prefix(b"r", limit=1, reverse=True)),
    "range with own writes": lambda txn: (txn.put(b"r0", b"own"), txn.delete(b"r4"), list(txn.scan_prefix(b"r"))),
}
CHANGES = {
    "nothing": lambda txn: None,
    "another key": lambda txn: txn.put(b"s", b"new"),
    "the same value": lambda txn: txn.put(b"r2", b"old"),
    "a value": lambda txn: txn.put(b"r2", b"new"),
    "a long value": lambda txn: txn.put(b"r1", bytes(301)),
    "a new key": lambda txn: txn.put(b"r3", b""),
    "a new last key": lambda txn: txn.put(b"r5", b""),
    "a deletion": lambda txn: txn.delete(b"r2"),
}


@pytest.fixture
def db():
    with pytikv.connect("embedded://:memory:") as client:
        fill(client)
        yield client


def fill(db):
    with db.begin() as txn:
        txn.batch_put({b"r1": bytes(300), b"r2": b"old", b"r4": b""})
        txn.batch_delete([b"r0", b"r3", b"r5", b"out"])


@pytest.fixture
def protocol_runs(monkeypatch):
    runs, run = [], Committer.run
    monkeypatch.setattr(Committer, "run", lambda *arguments: runs.append(None) or run(*arguments))
    return runs


def outcome(db, read, change):
    """Return the key of the conflict, or "committed"."""
    fill(db)
    txn, other = db.begin(), db.begin()
    read(txn)
    txn.put(b"out", b"written")
    change(other)
    other.commit()
    try:
        txn.commit()
    except pytikv.ReadConflict as error:
        assert db.snapshot().get(b"out") is None
        return error.key
    assert db.snapshot(txn.commit_ts).get(b"out") == db.snapshot().get(b"out") == b"written"
    return "committed"


@pytest.mark.parametrize("kept_bytes", [read_log.KEPT_BYTES, 0], ids=["values", "digests"])
@pytest.mark.parametrize("read", READS)
def test_the_outcome_is_that_of_the_protocol_which_runs_only_for_a_conflict(
    db, read, kept_bytes, protocol_runs, monkeypatch
):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    direct = {name: outcome(db, READS[read], change) for name, change in CHANGES.items()}
    conflicts = [name for name, found in direct.items() if found != "committed"]
    assert len(protocol_runs) == len(conflicts) > 0

    monkeypatch.setattr(direct_commit, "_DIRECT_READS", 0)
    assert {name: outcome(db, READS[read], change) for name, change in CHANGES.items()} == direct
    assert len(protocol_runs) == len(conflicts) + len(CHANGES)


@pytest.mark.parametrize("read", ["key", "range"])
def test_of_two_commits_that_change_each_others_reads_at_once_only_one_succeeds(db, read, monkeypatch):
    first, second = db.begin(), db.begin()
    first.get(b"out"), first.put(b"r2", b"first")
    READS[read](second), second.put(b"out", b"second")
    validate, verdicts = ReadValidation.__call__, []

    def validate_second_meanwhile(self, least_ts):
        """Only the memory lock of the first commit shows its write at this moment."""
        monkeypatch.undo()
        commit_ts = validate(self, least_ts)
        waves = [second._core._writes.log.used()]
        verdicts.append(ReadValidation(self.reads, self.new_timestamp, self.codec, second.start_ts, waves)(0))
        return commit_ts

    monkeypatch.setattr(ReadValidation, "__call__", validate_second_meanwhile)
    first.commit()
    assert verdicts == [None]
    with pytest.raises(pytikv.ReadConflict):
        second.commit()


def test_a_later_write_of_a_key_that_was_read_gets_a_later_timestamp(db):
    reader, writer = db.begin(), db.begin()
    READS["range"](reader), reader.put(b"out", b"v")
    writer.put(b"r3", b"v")
    reader.commit()
    writer.commit()
    assert reader.commit_ts < writer.commit_ts


def test_a_commit_with_reads_is_refused_after_the_client_has_closed():
    async def commit_late():
        db = await pytikv.connect_async("embedded://:memory:")
        txn = await db.begin()
        await txn.get(b"read")
        await txn.put(b"written", b"1")
        await db.close()
        with pytest.raises(pytikv.ClientClosed):
            await txn.commit()
        assert txn.outcome is pytikv.Outcome.NOT_APPLIED

    asyncio.run(commit_late())


def test_a_large_commit_stays_direct_if_the_oracle_must_save_its_bound(db, protocol_runs):
    txn = db.begin()
    txn.get(b"r2")
    txn.batch_put({b"k%d" % number: b"" for number in range(INLINE_KEYS + 1)})
    oracle = db._core._backend._pd.oracle
    time = oracle._time
    oracle._time = lambda: time() + 10
    txn.commit()
    assert not protocol_runs
