"""The asyncio snapshot: a read-only view of the data at one timestamp. The blocking class runs these coroutines.

The timestamp is given, or fetched by the first read or by awaiting the snapshot. Concurrent tasks share that request.
With isolation `RC` and no given timestamp, each read fetches its own instead.

`reads.snapshot_reader` reads keys, and `reads.scan` reads ranges.
"""

from collections.abc import Coroutine, Generator, Iterable, Sequence
from typing import Any

from pytikv.calls.current import end_of_call
from pytikv.client.arguments import check_key, check_keys, refuse_unix_time
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.scans import AsyncScans, drain_all
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.shared_state import SPARE
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.reads.read_only import ReadOnly
from pytikv.errors import InvalidArgument, UnsupportedByServer
from pytikv.types import Timestamp, Versioned


class AsyncSnapshot(AsyncScans, ReadOnly):
    """A read-only view of the data at one timestamp, created by `AsyncTransactionClient.snapshot`.

    Any number of tasks may share a snapshot, and it need not be closed. `async with` fetches the timestamp at the start
    of its block.

    Reads raise SnapshotTooOld if garbage collection removed the data, and InvalidArgument for a timestamp in the
    future. If another transaction's lock prevents a read, the read waits, and raises KeyLocked at its timeout.
    """

    __slots__ = (
        "__weakref__",
        "_backend",
        "_begun_s",
        "_connection",
        "_is_one_line",
        "_last_ts",
        "_loads",
        "_options",
        "_reader",
        "_ts",
    )
    _is_observed = False
    """Whether calls are recorded (`client.txn.observed`)."""
    _connection: object
    """A reference that keeps the client's connection open while the snapshot is in use."""
    _begun_s: float
    """When the snapshot asked for its reader's timestamp, as a value of `rt.now()`."""

    def __init__(self, backend: TxnBackend, ts: int | None, options: ReadOptions) -> None:
        """For internal use: call `snapshot` of a client instead."""
        self._backend = backend
        self._ts = self._last_ts = ts
        self._options = options
        self._is_one_line = False
        self._reader: engine.SnapshotReader | None = None
        self._loads: SharedLoads | None = None
        if ts is not None and (spare := backend.shared.get(SPARE)) is not None:
            spare(self)

    def _needed_ts(self) -> int | None:
        return self._ts

    def __repr__(self) -> str:
        return f"<AsyncSnapshot ts={self._known_ts()}>"

    @property
    def ts(self) -> Timestamp:
        """The snapshot's timestamp. With isolation `RC`, this is the timestamp of the last read.

        If no timestamp was given, this raises InvalidArgument until the snapshot or one of its reads was awaited.
        """
        if self._last_ts is None:
            raise InvalidArgument("the snapshot has no timestamp yet: use `snapshot = await db.snapshot()`")
        return Timestamp(self._last_ts)

    def _known_ts(self) -> Timestamp | None:
        return None if self._last_ts is None else Timestamp(self._last_ts)

    def __await__(self) -> Generator[Any, Any, AsyncSnapshot]:
        """Fetch the timestamp now instead of at the first read, and return the snapshot."""
        yield from self._begin().__await__()
        return self

    async def __aenter__(self) -> AsyncSnapshot:
        return await self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing, because a snapshot holds no resources."""

    async def _begin(self) -> engine.SnapshotReader:
        """Fetch the timestamp, or check the given timestamp, once for all concurrent reads."""
        if self._ts is None and self._options.isolation == "RC":
            # The request is not shared: a running request may return a timestamp below an acknowledged commit.
            return await self._load()
        if self._loads is None:
            self._loads = SharedLoads(self._backend.rt, "asking PD for a timestamp")
        deadline = end_of_call(self._backend.rt.now(), self._backend.config)
        return await self._loads.run("begin", self._load, deadline)

    def _begin_alone(self) -> Coroutine[Any, Any, engine.SnapshotReader]:
        """Like `_begin`, but cheaper, for a snapshot that no other task uses yet."""
        return self._load()

    async def _load(self) -> engine.SnapshotReader:
        if self._reader is not None:
            return self._reader
        self._begun_s = self._backend.rt.now()
        deadline = end_of_call(self._begun_s, self._backend.config)
        ts = self._ts
        if ts is None:
            fetch = self._backend.read_timestamp if self._is_one_line else self._backend.timestamp
            ts = self._last_ts = await fetch(deadline)
        else:
            refuse_unix_time(ts, self._backend.rt.time())
            await self._backend.validate_read_ts(ts, deadline)
        reader = engine.SnapshotReader(self._backend, ts, self._options)
        # A scan refers only to the reader, and can outlive the snapshot.
        if (spare := self._backend.shared.get(SPARE)) is not None:
            spare(reader)
        if self._ts is not None or self._options.isolation != "RC":
            self._reader = reader
        return reader

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""
        if type(key) is not bytes:
            check_key(key)
        reader = self._reader or await self._begin()
        return await reader.get(key)

    def _get(self, key: bytes) -> Coroutine[Any, Any, bytes | None]:
        """Like `get`, for the blocking snapshot. Saves a coroutine when the timestamp is known."""
        reader = self._reader
        if reader is None or type(key) is not bytes:
            return self.get(key)
        return reader.get(key)

    async def get_with_commit_ts(self, key: bytes) -> Versioned | None:
        """Return the value of `key` and the timestamp of its commit, or None if the key does not exist.

        Raises UnsupportedByServer if the store does not return commit timestamps (TiKV before 8.5.6).
        """
        check_key(key)
        found = await (self._reader or await self._begin()).get_with_commit_ts(key)
        if found is None:
            return None
        value, commit_ts = found
        if not commit_ts:
            raise UnsupportedByServer("the store does not return commit timestamps: this needs TiKV 8.5.6 or later")
        return Versioned(value, Timestamp(commit_ts))

    async def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys`."""
        wanted = check_keys(keys)
        if not wanted:
            return {}
        return await (self._reader or await self._begin()).batch_get(wanted)

    def _is_strict(self) -> bool:
        return self._backend.config.strict

    def _pages(self, spec: ScanSpec) -> Pages:
        return self._recorded(engine.SnapshotScan(self._reader or self._begin, spec))

    async def _scan_all(self, specs: Sequence[ScanSpec]) -> list[list[Pair]]:
        if not specs:
            return []
        # With isolation RC, each scan would otherwise fetch a timestamp of its own.
        reader = self._reader or await self._begin()
        return await drain_all(self._backend.rt, [self._recorded(engine.SnapshotScan(reader, spec)) for spec in specs])

    def _recorded(self, pages: Pages) -> Pages:
        """Return `pages`. The observed subclass wraps the scan, so that each page is recorded as a call."""
        return pages
