"""A cache of transaction statuses that need no look at the data.

*Recently committed*: start_ts and commit_ts of the last `MAX_COMMITTED` committed transactions. If a prewrite of a
pessimistic transaction arrives after its commit, the prewrite must be treated as a repetition and must not skip checks.

*Reported by clients* (BroadcastTxnStatus, pipelined transactions): the lowest commit timestamp of a large running
transaction. Nobody may commit the transaction below that timestamp, because resolved timestamps depend on this promise.
An entry is removed when the client reports the end of the transaction, or after `MAX_LARGE` newer entries.

Thread-safe. Source: TiKV src/storage/txn/txn_status_cache.rs.
"""

from collections import OrderedDict
from typing import Final

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex

MAX_COMMITTED: Final = 16_384
MAX_LARGE: Final = 4096


class TxnStatusCache:
    """The cache of one store."""

    def __init__(self) -> None:
        self._mutex = mutex()
        self._committed: OrderedDict[int, int] = OrderedDict()
        self._large: OrderedDict[int, int] = OrderedDict()

    def __len__(self) -> int:
        return len(self._committed) + len(self._large)

    def note_committed(self, start_ts: int, commit_ts: int) -> None:
        """Record that a transaction is committed."""
        with self._mutex:
            _put(self._committed, start_ts, commit_ts, MAX_COMMITTED)

    def committed_at(self, start_ts: int) -> int:
        """Return the commit_ts of a recently committed transaction, or 0."""
        return self._committed.get(start_ts, 0)

    def min_commit_ts(self, start_ts: int) -> int:
        """Return the lowest commit timestamp that clients reported for a large transaction, or 0."""
        return self._large.get(start_ts, 0)

    def update(self, status: kvrpcpb.TxnStatus) -> None:
        """Apply a client's report. An end without commit or rollback (which crashes TiKV) only removes the entry."""
        with self._mutex:
            if status.commit_ts:
                _put(self._committed, status.start_ts, status.commit_ts, MAX_COMMITTED)
            if status.is_completed or status.commit_ts or status.rolled_back:
                self._large.pop(status.start_ts, None)
            else:
                least = max(status.min_commit_ts, self._large.get(status.start_ts, 0))
                _put(self._large, status.start_ts, least, MAX_LARGE)


def _put(entries: OrderedDict[int, int], key: int, value: int, limit: int) -> None:
    entries[key] = value
    entries.move_to_end(key)
    if len(entries) > limit:
        entries.popitem(last=False)
