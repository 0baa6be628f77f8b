"""Region look-ups of many callers in one request, over the stream QueryRegion.

The first caller sends the queries of all that arrived meanwhile, by key or by the key after the region, as with
timestamps. The response has for each key the id of its region, in the order of the request (0: none), and each region
once.

PD up to 8.5 does not have the method (UNIMPLEMENTED); then unary look-ups are used from then on. After other failures,
too, the caller falls back to a unary look-up, which can find another leader.

Source: pd client/clients/router.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.pd.messages import region_from
from pytikv.client.pd.status import check_header
from pytikv.client.pd.stream import PdSource, PdStream
from pytikv.errors import ServerError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import Combiner
from pytikv.types import Region

QUERY_PATH: Final = b"/pdpb.PD/QueryRegion"
_MAX_BATCH: Final = 1000


RegionQuery = tuple[bytes, bool]
"""A key, and whether the region before the key's region is wanted."""


class RegionQueries:
    """Combines the region look-ups of concurrent callers into one request. Safe for threads and tasks."""

    def __init__(self, rt: Runtime, pool: ConnectionPool, source: PdSource, *, timeout_s: float) -> None:
        self._rt = rt
        self._source = source
        self._timeout_s = timeout_s
        self._stream = PdStream(rt, pool, source, QUERY_PATH, is_forwarded=False)
        self._combiner: Combiner[RegionQuery, Region | None] = Combiner(rt, self._flush, max_batch=_MAX_BATCH)

    async def get(self, query: RegionQuery, deadline: float) -> Region | None:
        """Return a region, or None. Does not retry.

        Raises RpcError, ConnectionFailed, TimeoutError, and ServerError or ConfigError for an unusable response.
        """
        return await self._combiner.submit(query, deadline)

    def close(self) -> None:
        """Close the stream. May be called again."""
        self._stream.close()

    async def _flush(self, queries: list[RegionQuery]) -> list[Region | None]:
        request = pdpb.QueryRegionRequest(
            header=self._source.header,
            keys=[key for key, is_prev in queries if not is_prev],
            prev_keys=[key for key, is_prev in queries if is_prev],
        )
        data = await self._stream.exchange(request.SerializeToString(), self._rt.now() + self._timeout_s)
        try:
            response = pdpb.QueryRegionResponse.FromString(data)
        except DecodeError:
            raise ServerError("PD's answer is not a valid QueryRegionResponse") from None
        self._source.check_cluster("the leader", response.header)
        check_header(response.header, "QueryRegion")
        if len(response.key_id_map) != len(request.keys) or len(response.prev_key_id_map) != len(request.prev_keys):
            raise ServerError("PD's answer to QueryRegion does not match the request")
        by_key, by_prev = iter(response.key_id_map), iter(response.prev_key_id_map)
        found = {region_id: region_from(region) for region_id, region in response.regions_by_id.items()}
        return [found.get(next(by_prev if is_prev else by_key)) for _, is_prev in queries]
