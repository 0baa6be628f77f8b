# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Snapshot from client/txn/snapshot.py:AsyncSnapshot
"""The blocking snapshot. Each method runs the coroutine of its asyncio version in the calling thread."""

from collections.abc import Iterable

from pytikv.client.blocking_base import listed
from pytikv.client.scans import Scans
from pytikv.client.txn.reads.read_only import ReadOnly
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.rt.caller import CallerRuntime
from pytikv.types import Timestamp, Versioned


class Snapshot(Scans[AsyncSnapshot], ReadOnly):
    """The data as of one timestamp, to read only. Made by `TransactionClient.snapshot`. Any number of threads may share
    it. It may be used in a `with` statement, but need not be closed.

    Reads raise SnapshotTooOld if garbage collection removed the data. If another transaction's lock prevents a read, it
    waits, and raises KeyLocked when its time is up.
    """

    __slots__ = ("_core", "_rt")

    def __init__(self, core: AsyncSnapshot, rt: CallerRuntime) -> None:
        """Use `TransactionClient.snapshot` instead: this is for the library itself."""
        self._core = core
        self._rt = rt

    def __repr__(self) -> str:
        return repr(self._core).replace("Async", "", 1)

    def __enter__(self) -> Snapshot:
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing, because a snapshot holds no resources."""

    # By hand: a blocking snapshot always has a timestamp.
    @property
    def ts(self) -> Timestamp:
        """The timestamp."""
        return self._core.ts

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""
        # By hand: `_get` saves a coroutine.
        return self._rt.run(self._core._get(key))

    def get_with_commit_ts(self, key: bytes) -> Versioned | None:
        """Return the value of `key` and the timestamp of its commit, or None if the key does not exist.

        Raises UnsupportedByServer if the store does not return commit timestamps (TiKV before 8.5.6).
        """
        return self._rt.run(self._core.get_with_commit_ts(key))

    def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys`."""
        return self._rt.run(self._core.batch_get(listed(keys)))
