"""The change feeds of a store inside the process.

They are the streams of a server, without gRPC. The store is one region with the id 1, and requests need no header and
no epoch. Resolved timestamps come more often than from a server, because they cost no request to PD.
"""

from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.feed.hub import FeedHub, FeedSettings
from pytikv.server.feed.local import LocalSource
from pytikv.server.feed.stream import FeedStream
from pytikv.server.pd.server import PdServer
from pytikv.server.regions import RegionTable
from pytikv.server.storage.txn_storage import TxnStorage

SETTINGS: Final = FeedSettings(min_ts_interval_s=0.05, memory_quota_bytes=128 << 20)
_ID: Final = 1


class EmbeddedFeeds:
    """The streams of all clients of one store. Thread-safe."""

    def __init__(self, engine: Engine, txn: TxnStorage, pd: PdServer) -> None:
        self.hub = FeedHub(SETTINGS)
        region = metapb.Region(id=_ID, peers=[metapb.Peer(id=_ID, store_id=_ID)])
        self._parts = engine, txn, RegionTable(engine, _ID, [region]), pd
        self._streams: list[tuple[object, FeedStream]] = []

    def open(self, rt: Runtime, client: object, *, sync: bool) -> FeedStream:
        """Open a stream for `client`. `sync`: whether rows must be on disk before the client gets them."""
        stream = FeedStream(rt, LocalSource(self.hub, *self._parts, sync=sync), is_own=True)
        with self.hub.mutex:
            self._streams = [*(pair for pair in self._streams if not pair[1].is_closed), (client, stream)]
        return stream

    def close(self, client: object, *, waits: bool) -> None:
        """Close the streams of a client. See `FeedStream.close`."""
        for owner, stream in self._streams:
            if owner is client:
                stream.close(waits=waits)
