"""A store's client for PD over gRPC.

It uses one connection to one of the endpoints. After a failure, the next call connects to the next endpoint. Each call
has a deadline and is tried twice. Source: TiKV components/pd_client.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.codec.address import split_address
from pytikv.errors import ConfigError, ConnectionFailed, StorageError, TikvError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import TlsContext
from pytikv.types import LOGICAL_BITS
from pytikv.wire.calls import ClientStream
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status

CALL_ERRORS: Final = (RpcError, TikvError, OSError)
"""What a call to PD or to another store may raise. OSError includes TimeoutError."""
_CALL_S: Final = 3.0
_TRIES: Final = 2
_RETRY_S: Final = 0.05
_log: Final = logging.getLogger("pytikv.server")


class PdRefusal(StorageError):
    """PD returned an error. `type` is a value of pdpb.ErrorType."""

    def __init__(self, error: pdpb.Error) -> None:
        super().__init__(f"PD returned an error: {error.message}")
        self.type = error.type


class PdClient:
    """A store's client for PD. Used by the store's event loop. `connect` sets `cluster_id`."""

    def __init__(self, rt: Runtime, endpoints: Sequence[str], tls: TlsContext | None = None) -> None:
        """`endpoints`: addresses ``host:port``, with or without a scheme."""
        self._rt = rt
        self._endpoints = [endpoint.rpartition("//")[2].rstrip("/") for endpoint in endpoints]
        self._tls = tls
        self._channel: ClientChannel | None = None
        self._tso: ClientStream | None = None
        self.cluster_id = 0
        self.patient_until = 0.0
        """Until this time, calls are retried while PD cannot be reached, because PD may also be starting."""

    # --- the connection -----------------------------------------------------------------------------------------------

    async def connect(self) -> None:
        """Connect to PD and get the cluster's id. Raises ConnectionFailed."""
        request = pdpb.GetMembersRequest()
        try:
            members = await self._call("GetMembers", request, pdpb.GetMembersResponse)
        except (RpcError, OSError, TimeoutError) as error:
            where = ", ".join(self._endpoints)
            raise ConnectionFailed(f"cannot reach PD at {where}: {error}") from error
        self.cluster_id = members.header.cluster_id

    async def _dial(self) -> ClientChannel:
        if self._channel is not None and self._channel.usable:
            return self._channel
        address = self._endpoints[0]
        self._endpoints = [*self._endpoints[1:], address]
        channel = ClientChannel(self._rt, address=address)
        await channel.connect(*split_address(address), self._rt.now() + _CALL_S, self._tls)
        self._channel, self._tso = channel, None
        return channel

    def close(self) -> None:
        """Abort the connection."""
        if self._channel is not None:
            self._channel.abort("the store is stopping")

    async def _try[R: Message](self, work: Callable[[ClientChannel], Awaitable[R]]) -> R:
        tries = 0
        while True:
            tries += 1
            try:
                return await work(await self._dial())
            except (RpcError, OSError, TimeoutError) as error:
                self.close()
                is_hopeless = isinstance(error, RpcError) and error.status == Status.UNIMPLEMENTED
                if is_hopeless or (tries >= _TRIES and self._rt.now() >= self.patient_until):
                    raise
                if tries == _TRIES:
                    _log.info("waiting for PD at %s: %s", ", ".join(self._endpoints), error)
            await self._rt.sleep(_RETRY_S)

    async def _unary[R: Message](self, method: str, request: Message, response_type: type[R]) -> R:
        """Make a call. Raises RpcError, OSError and TimeoutError."""
        path = f"/pdpb.PD/{method}".encode()
        data = request.SerializeToString()

        async def work(channel: ClientChannel) -> R:
            return response_type.FromString(await channel.unary(path, data, deadline=self._rt.now() + _CALL_S))

        return await self._try(work)

    async def _call[R: Message](self, method: str, request: Any, response_type: type[R]) -> R:
        """Make a call whose messages have headers. Also raises PdRefusal."""
        request.header.cluster_id = self.cluster_id
        response: Any = await self._unary(method, request, response_type)
        if response.header.error.type:
            raise PdRefusal(response.header.error)
        return response  # type: ignore[no-any-return]  # it is a `response_type`

    # --- calls --------------------------------------------------------------------------------------------------------

    async def is_bootstrapped(self) -> bool:
        """Return whether the cluster has its first region."""
        response = await self._call("IsBootstrapped", pdpb.IsBootstrappedRequest(), pdpb.IsBootstrappedResponse)
        return response.bootstrapped

    async def bootstrap(self, store: metapb.Store, region: metapb.Region) -> bool:
        """Create the cluster with its first store and region. Return False if another store has done so."""
        request = pdpb.BootstrapRequest(store=store, region=region)
        end = self._rt.now() + _CALL_S
        while True:
            try:
                await self._call("Bootstrap", request, pdpb.BootstrapResponse)
            except PdRefusal as refusal:
                if refusal.type == pdpb.ALREADY_BOOTSTRAPPED:
                    break
                # While another store creates the cluster, PD reports a conflict in its etcd.
                if refusal.type != pdpb.UNKNOWN or self._rt.now() >= end:
                    raise
                await self._rt.sleep(_RETRY_S)
            else:
                return True
        # This store may have bootstrapped the cluster itself and lost the response.
        by_id = pdpb.GetRegionByIDRequest(region_id=region.id)
        return (await self._call("GetRegionByID", by_id, pdpb.GetRegionResponse)).HasField("region")

    async def alloc_id(self, count: int = 1) -> int:
        """Allocate `count` ids and return the last."""
        response = await self._call("AllocID", pdpb.AllocIDRequest(count=count), pdpb.AllocIDResponse)
        return response.id

    async def put_store(self, store: metapb.Store) -> None:
        """Register a store, or update its addresses."""
        await self._call("PutStore", pdpb.PutStoreRequest(store=store), pdpb.PutStoreResponse)

    async def check_accepts_stores(self) -> None:
        """Raise ConfigError if this is the PD of `pytikv serve`, which lacks the calls of stores."""
        try:
            # No store has the id 0, so any other PD refuses this heartbeat.
            await self.store_heartbeat(pdpb.StoreStats())
        except PdRefusal:
            return
        except RpcError as error:
            if error.status != Status.UNIMPLEMENTED:
                raise
            where = ", ".join(self._endpoints)
            raise ConfigError(f"the PD at {where} accepts no stores: start one with `pytikv pd-server`") from error

    async def get_address(self, store_id: int) -> str:
        """Return a store's address. Raises TimeoutError if the store has not reported since PD started."""
        request = pdpb.GetStoreRequest(store_id=store_id)
        response = await self._call("GetStore", request, pdpb.GetStoreResponse)
        if not response.stats.store_id:
            # A store with the same id may listen at the address from PD's disk, such as that of a copied cluster.
            raise TimeoutError(f"store {store_id} has not reported to PD yet")
        return response.store.address

    async def get_all_stores(self) -> Sequence[metapb.Store]:
        """Return the stores that were not removed."""
        request = pdpb.GetAllStoresRequest(exclude_tombstone_stores=True)
        return (await self._call("GetAllStores", request, pdpb.GetAllStoresResponse)).stores

    async def store_global_config(self, name: str, value: str) -> None:
        """Set an item of the global configuration."""
        request = pdpb.StoreGlobalConfigRequest(changes=[pdpb.GlobalConfigItem(name=name, value=value)])
        await self._unary("StoreGlobalConfig", request, pdpb.StoreGlobalConfigResponse)

    async def load_global_config(self, names: Sequence[str]) -> dict[str, str]:
        """Return those of these items of the global configuration that exist."""
        request = pdpb.LoadGlobalConfigRequest(names=names)
        items = (await self._unary("LoadGlobalConfig", request, pdpb.LoadGlobalConfigResponse)).items
        return {item.name: item.payload.decode(errors="replace") for item in items if item.payload}

    async def store_heartbeat(self, stats: pdpb.StoreStats) -> None:
        """Report the store's statistics."""
        request = pdpb.StoreHeartbeatRequest(stats=stats)
        await self._call("StoreHeartbeat", request, pdpb.StoreHeartbeatResponse)

    async def report_min_resolved_ts(self, store_id: int, resolved_ts: int) -> None:
        """Report the timestamp at or below which no transaction will commit at this store."""
        request = pdpb.ReportMinResolvedTsRequest(store_id=store_id, min_resolved_ts=resolved_ts)
        await self._call("ReportMinResolvedTS", request, pdpb.ReportMinResolvedTsResponse)

    async def get_leader(self, key: bytes) -> int:
        """Return the store that leads the region of `key`, or 0 if the region has no leader."""
        response = await self._call("GetRegion", pdpb.GetRegionRequest(region_key=key), pdpb.GetRegionResponse)
        return response.leader.store_id

    async def scan_regions(self, start_key: bytes, limit: int) -> Sequence[metapb.Region]:
        """Return up to `limit` regions in order, from the region that contains `start_key`."""
        request = pdpb.ScanRegionsRequest(start_key=start_key, limit=limit)
        return (await self._call("ScanRegions", request, pdpb.ScanRegionsResponse)).region_metas

    async def ask_batch_split(self, region: metapb.Region, count: int) -> Sequence[pdpb.SplitID]:
        """Return ids for `count` new regions and their peers."""
        request = pdpb.AskBatchSplitRequest(region=region, split_count=count)
        return (await self._call("AskBatchSplit", request, pdpb.AskBatchSplitResponse)).ids

    async def get_gc_safe_point(self) -> int:
        """Return the GC safe point: older versions may be removed."""
        request, response_type = pdpb.GetGCSafePointRequest(), pdpb.GetGCSafePointResponse
        return (await self._call("GetGCSafePoint", request, response_type)).safe_point

    async def get_ts(self, count: int) -> int:
        """Allocate `count` timestamps and return the last. Do not call this concurrently."""
        request = pdpb.TsoRequest(header=pdpb.RequestHeader(cluster_id=self.cluster_id), count=count)

        async def work(channel: ClientChannel) -> pdpb.TsoResponse:
            stream = self._tso or channel.stream(b"/pdpb.PD/Tso", deadline=None)
            # The stream is kept only after a response, so that a late response cannot reach another request.
            self._tso = None
            stream.send(request.SerializeToString())
            data = await stream.recv(self._rt.now() + _CALL_S)
            if data is None:
                raise RpcError(14, "PD ended the stream of timestamps", not_processed=True)
            self._tso = stream
            return pdpb.TsoResponse.FromString(data)

        stamp = (await self._try(work)).timestamp
        return (stamp.physical << LOGICAL_BITS) + stamp.logical

    async def region_heartbeats(self) -> ClientStream:
        """Open the stream for reports of regions, on which PD sends orders."""
        return (await self._dial()).stream(b"/pdpb.PD/RegionHeartbeat", deadline=None)

    def region_heartbeat(self, stream: ClientStream, request: pdpb.RegionHeartbeatRequest) -> None:
        """Report a region on the stream. Raises RpcError."""
        request.header.cluster_id = self.cluster_id
        stream.send(request.SerializeToString())
