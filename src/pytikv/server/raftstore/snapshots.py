"""Snapshots of regions: the state after a log entry, for members that need entries which were removed from the log.

Raft treats a snapshot as bytes: the region's metadata, and at the receiver also where its data is.

The data travels in parts, encoded as log entries, so that neither side needs much memory. The sender reads them from a
view of the engine at the time of the snapshot, which `SnapshotViews` keeps. The receiver first stores them beside the
Raft log (`Arrival`). When Raft has accepted the snapshot and all of this is on disk, `install` copies them to the data.
After a crash the installation starts again.
"""

import contextlib
import struct
from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Final

from pytikv.errors import StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_RAFT, CF_WRITE, PUT, Engine, Modify, WriteBatch
from pytikv.server.engine.interface import Snapshot as EngineSnapshot
from pytikv.server.raft.messages import Snapshot
from pytikv.server.raftstore.entries import decode_writes, encode_writes
from pytikv.server.raftstore.peer_log import PeerLog, conf_state, drop_parts, part_key
from pytikv.server.raftstore.sizes import DataSize

_SIZE: Final = struct.Struct(">I")
_SOURCE: Final = struct.Struct(">QI")
_CHUNK_BYTES: Final = 256 << 10
_MAX_VIEWS: Final = 16
DATA_CFS: Final = (CF_DEFAULT, CF_LOCK, CF_WRITE)
"""The column families with a region's data."""


def _head(region: metapb.Region) -> bytes:
    data = region.SerializeToString()
    return _SIZE.pack(len(data)) + data


def snapshot_region(data: bytes) -> metapb.Region:
    """Return the region of a snapshot."""
    (size,) = _SIZE.unpack_from(data)
    return metapb.Region.FromString(data[_SIZE.size : _SIZE.size + size])


def snapshot_source(data: bytes) -> bytes:
    """Return where the data of a received snapshot is, for `install`."""
    (size,) = _SIZE.unpack_from(data)
    return data[_SIZE.size + size :]


class Arrival:
    """Stores the data of a snapshot while it arrives. `number` must be new for the region."""

    def __init__(self, engine: Engine, region_id: int, number: int, on_failure: Callable[[StorageError], None]) -> None:
        """`on_failure` is called if the disk fails."""
        self._engine, self._region_id, self._number = engine, region_id, number
        self._on_failure = on_failure
        self._parts = 0

    def add(self, part: bytes) -> None:
        """Store the next part. Raises StorageError."""
        try:
            self._engine.put(CF_RAFT, part_key(self._region_id, self._number, self._parts), part)
        except StorageError as error:
            self._on_failure(error)
            raise
        self._parts += 1

    def source(self) -> bytes:
        """Return where the data is."""
        return _SOURCE.pack(self._number, self._parts)

    def drop(self) -> None:
        """Delete the data, because nobody needs it."""
        batch = WriteBatch()
        drop_parts(self._region_id, self._number, batch)
        # If the store has stopped, its next start deletes the parts.
        with contextlib.suppress(StorageError):
            self._engine.write(batch)


def has_arrived(engine: Engine, region_id: int, source: bytes) -> bool:
    """Return whether the data of a snapshot is still stored."""
    number, parts = _SOURCE.unpack(source)
    return parts == 0 or engine.get(CF_RAFT, part_key(region_id, number, parts - 1)) is not None


def delete_data(region: metapb.Region, batch: WriteBatch) -> None:
    """Delete all data of a region."""
    for cf in DATA_CFS:
        batch.delete_range(cf, region.start_key, region.end_key)


def install(engine: Engine, log: PeerLog) -> Iterator[WriteBatch]:
    """Yield the batches that replace a region's data with an accepted snapshot. Each must be written at once."""
    number, parts = _SOURCE.unpack(log.snapshot_source)
    region = log.region
    log.size = DataSize()
    batch = WriteBatch()
    delete_data(region, batch)
    yield batch
    for part in range(parts):
        data = engine.get(CF_RAFT, part_key(log.region_id, number, part))
        if data is None:
            raise StorageError(f"a part of the snapshot of region {log.region_id} is missing")
        batch = WriteBatch()
        batch.modifies += decode_writes(data)
        log.size.add(batch.modifies)
        yield batch
    batch = WriteBatch()
    drop_parts(log.region_id, number, batch)
    log.installed(batch)
    yield batch


def complete_install(engine: Engine, log: PeerLog) -> None:
    """Install a snapshot that was accepted before a crash, and delete the data of others."""
    for batch in install(engine, log) if log.snapshot_source else ():
        engine.write(batch)
    if log.has_parts:
        batch = WriteBatch()
        log.drop_parts(batch)
        engine.write(batch)


class SnapshotViews:
    """Views of the engine for unfinished snapshots. If there are too many, the oldest are released."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._views: OrderedDict[tuple[int, int], tuple[metapb.Region, EngineSnapshot]] = OrderedDict()

    def take(self, log: PeerLog) -> Snapshot:
        """Return a snapshot of the state that a replica has applied."""
        key = log.region_id, log.applied
        if key not in self._views:
            self._views[key] = log.region, self._engine.snapshot()
            while len(self._views) > _MAX_VIEWS:
                self._views.popitem(last=False)[1][1].close()
        return Snapshot(log.applied, log.term(log.applied), conf_state(log.region), _head(log.region))

    @contextlib.contextmanager
    def opened(self, region_id: int, index: int) -> Iterator[Iterator[bytes]]:
        """Provide a snapshot's data in parts, then release its view.

        Raises StorageError if the view was already released.
        """
        region, view = self._views.pop((region_id, index), (None, None))
        if region is None or view is None:
            raise StorageError("its data was released, and another snapshot will follow")
        with contextlib.closing(view):
            yield _parts(region, view)

    def release(self, region_id: int, index: int) -> None:
        """Release the view of a snapshot that will not be sent."""
        _, view = self._views.pop((region_id, index), (None, None))
        if view is not None:
            view.close()

    def close(self) -> None:
        """Release all views."""
        while self._views:
            self._views.popitem()[1][1].close()


def _parts(region: metapb.Region, view: EngineSnapshot) -> Iterator[bytes]:
    pairs: list[Modify] = []
    size = 0
    for cf in DATA_CFS:
        for key, value in view.scan(cf, region.start_key, region.end_key):
            pairs.append((PUT, cf, key, value))
            size += len(key) + len(value)
            if size >= _CHUNK_BYTES:
                yield encode_writes(pairs)
                pairs, size = [], 0
    if pairs:
        yield encode_writes(pairs)
