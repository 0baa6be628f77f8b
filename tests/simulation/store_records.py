"""Compare a history of transactions with the write records of the store.

A history contains what clients were told. The store's `write` column family contains what really happened: the start_ts
and commit_ts of each version. They must agree:

* a committed transaction has a record on every key that it wrote, with the commit_ts that the client was told;
* an aborted transaction has no commit record;
* an undetermined transaction has records on all of its keys, with one commit_ts, or on none. `settle` stores the result
  in the history, so that the checkers know the outcome.

Garbage collection deletes records, so `RecordingEngine` remembers them. There must be no locks: read everything once
more before you settle a history.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, DELETE, DELETE_RANGE, Modify
from pytikv.server.mvcc.records import WriteType, decode_write
from pytikv.testing.isolation import Anomaly, Finding, Txn, TxnHistory, TxnStatus
from tests.simulation.disk import Disk
from tests.simulation.watch_judge import Versions, versions_of

Commits = Mapping[int, Mapping[bytes, int]]
"""The commit_ts by key, for each start_ts."""


class RecordingEngine(Disk):
    """A disk that remembers deleted write records and long values, even after a crash."""

    is_replica = False
    """Whether there are other replicas. Then a range may be deleted, to be replaced by a snapshot."""

    def __init__(self, *, keep_durable: bool = True) -> None:
        super().__init__(keep_durable=keep_durable)
        self.deleted: dict[str, dict[bytes, bytes]] = {CF_WRITE: {}, CF_DEFAULT: {}}

    def _append(self, modifies: Sequence[Modify]) -> None:
        for kind, cf, key, _ in modifies:
            if kind == DELETE:
                self._remember(cf, key)
            assert cf != CF_WRITE or kind != DELETE_RANGE or self.is_replica, "a range of write records was destroyed"
        super()._append(modifies)

    def _remember(self, cf: str, key: bytes) -> None:
        value = self.get(cf, key) if cf in self.deleted else None
        # A rollback record may replace a commit record that was deleted earlier.
        if value is not None and (cf != CF_WRITE or decode_write(value).write_type is not WriteType.ROLLBACK):
            self.deleted[cf][key] = value

    def ever(self, cf: str) -> list[tuple[bytes, bytes]]:
        """Return the deleted pairs of the column family `write` or `default`, and then the present pairs."""
        return [*self.deleted[cf].items(), *self.scan(cf)]

    def after_crash(self, kept: int = 0) -> RecordingEngine:
        """See `Disk.after_crash`. The new engine has the same deleted records."""
        survivor = super().after_crash(kept)
        assert isinstance(survivor, RecordingEngine)
        survivor.deleted = self.deleted
        return survivor


def all_versions(engines: Sequence[RecordingEngine]) -> Versions:
    """Return all versions that were ever committed. A single replica may lack those that it never received."""
    records = [pair for engine in engines for pair in engine.ever(CF_WRITE)]
    return versions_of(records, {key: value for engine in engines for key, value in engine.ever(CF_DEFAULT)})


def commit_records(engines: Sequence[RecordingEngine], user_key: Callable[[bytes], bytes]) -> Commits:
    """Return all commits in the engines' records, including deleted records. `user_key` decodes keys."""
    found: dict[int, dict[bytes, int]] = defaultdict(dict)
    for (key, commit_ts), (start_ts, _, _) in all_versions(engines).items():
        found[start_ts][user_key(key)] = commit_ts
    return found


def settle(history: TxnHistory, commits: Commits) -> list[Finding]:
    """Compare a history with the store's records, and complete undetermined transactions. Return contradictions."""
    # A snapshot of the past may have the start_ts of an old transaction, but it has no records itself.
    return [finding for txn in history if not txn.stale for finding in _settle(txn, commits)]


def _settle(txn: Txn, commits: Commits) -> Iterator[Finding]:
    written = txn.writes()
    id_ts = txn.id_ts or txn.start_ts
    found = commits.get(id_ts, {}) if id_ts is not None else {}
    # A key that was deleted, or inserted and deleted in the same transaction, may have no record.
    needed = {key for key, values in written.items() if values[-1] is not None}
    stamps = set(found.values())
    if txn.status is TxnStatus.UNDETERMINED:
        txn.status = TxnStatus.COMMITTED if found else TxnStatus.ABORTED
        txn.commit_ts = min(stamps, default=None)
    if txn.status is TxnStatus.ABORTED:
        if found:
            yield _finding(txn, f"did not commit, but the store has commits at {sorted(stamps)} on {sorted(found)}")
        return
    if missing := needed - found.keys():
        yield _finding(txn, f"committed, but the store has no record on {sorted(missing)}")
    if unknown := found.keys() - written.keys():
        yield _finding(txn, f"did not write {sorted(unknown)}, but the store has records there")
    if found and stamps != {txn.commit_ts}:
        yield _finding(txn, f"committed at {txn.commit_ts}, but the store has {sorted(stamps)}")


def _finding(txn: Txn, text: str) -> Finding:
    return Finding(Anomaly.STORE, f"{txn.name} {text}", (txn,))
