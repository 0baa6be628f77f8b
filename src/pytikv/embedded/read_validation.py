"""Validates the reads of a serializable transaction inside a direct commit (`EmbeddedTxn.commit_directly`).

The steps are those of the protocol (`client.txn.serializable.check`), with memory locks in place of stored locks:

    publish the memory locks -> take the commit_ts from the oracle -> repeat the reads at commit_ts -> write

Repeating a read raises max_ts, so any transaction that locks its keys afterwards commits at a later timestamp. The
validation never waits and reports no conflict. If it finds a lock or a change, the direct commit writes nothing, and
the protocol decides.
"""

import dataclasses
from collections.abc import Callable, Sequence
from contextlib import closing

from pytikv.client.txn.serializable.decisions import ReadBatch
from pytikv.client.txn.serializable.read_ranges import ReadRange, Seen, is_as_seen
from pytikv.codec.api import KeyCodec
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.pd.state.tso import BoundReached
from pytikv.server.storage.txn_reads import TxnReads


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class ReadValidation:
    """The `Validate` function for one transaction."""

    reads: TxnReads
    new_timestamp: Callable[[], int]
    codec: KeyCodec
    start_ts: int
    read_batches: Sequence[ReadBatch]

    def __call__(self, least_ts: int) -> int | None:
        """Return a new timestamp, at least `least_ts`, at which all reads hold. Return None if that is not certain."""
        try:
            commit_ts = self.new_timestamp()
            if commit_ts < least_ts:
                return None
            for keys, ranges in self.read_batches:
                if keys and not self._keys_hold(keys, commit_ts):
                    return None
                if ranges and not self._ranges_hold(ranges, commit_ts):
                    return None
        except BoundReached, MvccError:
            return None
        return commit_ts

    def _keys_hold(self, keys: Sequence[tuple[bytes, Seen]], ts: int) -> bool:
        prefix = self.codec.prefix
        values = self.reads.get_all([prefix + key for key, _ in keys], ts)
        return all(value == seen or is_as_seen(seen, value) for (_, seen), value in zip(keys, values, strict=True))

    def _ranges_hold(self, ranges: Sequence[ReadRange], ts: int) -> bool:
        # One more pair than a range may have shows that it has grown.
        wanted = [
            (*self.codec.encode_range(one.start, one.end), one.length + len(one.own) + 1, one.kind.keys_only)
            for one in ranges
        ]
        with closing(self.reads.scan_for_commit(wanted, ts, self.start_ts)) as results:
            for read_range, found in zip(ranges, results, strict=True):
                if found is None or not read_range.is_same(list(found.pairs(len(self.codec.prefix)))):
                    return False
        return True
