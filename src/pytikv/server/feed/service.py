"""The gRPC service cdcpb.ChangeData on a store's port. Source: TiKV components/cdc/src/service.rs."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pytikv.errors import ClientClosed, StorageError
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.rt.interface import Runtime
from pytikv.server.feed.hub import FeedHub
from pytikv.server.feed.stream import FeedSource, FeedStream
from pytikv.server.feed.subscription import has_bounds
from pytikv.server.metrics.model import Family, by, counter, gauge
from pytikv.server.requests import decode, encode
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Route, ServerStream, StreamHandler, Streaming

_SERVICE: Final = b"/cdcpb.ChangeData/"
_MULTIPLEXING: Final = b"stream-multiplexing"
_NOTIFY_TXN_STATUS: Final = 10
_MAX_UNSENT_BYTES: Final = 1 << 20
_MAX_WAITING_REQUESTS: Final = 100_000
_SHORTEST_PAUSE_S: Final = 0.001
_LONGEST_PAUSE_S: Final = 0.1


def feed_routes(rt: Runtime, source: FeedSource) -> dict[bytes, Route]:
    """Return the routes of EventFeed and EventFeedV2, by path."""
    return {
        _SERVICE + b"EventFeed": Streaming(partial(_EventFeed, rt, source, reads_features=False)),
        _SERVICE + b"EventFeedV2": Streaming(partial(_EventFeed, rt, source, reads_features=True)),
    }


def _is_multiplexed(call: ServerStream) -> bool:
    """Read the header ``features``. Raises RpcError for an unknown feature."""
    features = [one.strip() for name, value in call.metadata if name == b"features" for one in value.split(b",")]
    unknown = b",".join(feature for feature in features if feature != _MULTIPLEXING)
    if unknown:
        raise RpcError(Status.UNIMPLEMENTED, f"unknown features: {unknown.decode('ascii', 'replace')}")
    return _MULTIPLEXING in features


class _EventFeed(StreamHandler):
    """One call. A task moves the messages of its `FeedStream` to the client, as fast as the client reads."""

    def __init__(self, rt: Runtime, source: FeedSource, call: ServerStream, *, reads_features: bool) -> None:
        self._rt, self._call, self._hub = rt, call, source.hub
        self._feed = FeedStream(rt, source, is_multiplexed=reads_features and _is_multiplexed(call))
        rt.spawn(self._forward(), name="change feed")

    def on_message(self, message: bytes) -> None:
        try:
            self._feed.send(self._checked(message))
        except RpcError:
            self._feed.close()
            raise

    def _checked(self, message: bytes) -> cdcpb.ChangeDataRequest:
        request = decode(cdcpb.ChangeDataRequest, message)
        unknown = UnknownFieldSet(request)
        if _NOTIFY_TXN_STATUS in [unknown[at].field_number for at in range(len(unknown))]:
            raise RpcError(Status.INVALID_ARGUMENT, "NotifyTxnStatus is not supported; it would crash a real TiKV")
        if request.start_key >= request.end_key and has_bounds(request):
            raise RpcError(Status.INVALID_ARGUMENT, "start_key must be below end_key; this could crash a real TiKV")
        if self._feed.waiting_requests >= _MAX_WAITING_REQUESTS:
            raise RpcError(Status.RESOURCE_EXHAUSTED, "the client sends requests and does not read the responses")
        return request

    def on_half_close(self) -> None:
        self._feed.close()
        self._call.finish()

    def on_cancel(self) -> None:
        self._feed.close()

    def on_shutdown(self) -> None:
        self._feed.close()
        super().on_shutdown()

    async def _forward(self) -> None:
        try:
            while True:
                await self._wait_for_client()
                message = await self._feed.receive()
                data = encode(message)
                self._hub.sent_bytes["event" if message.events else "resolved_ts"] += len(data)
                self._call.send(data)
        except ClientClosed:
            # The call has ended, or the engine has failed during a step.
            self._call.finish(Status.UNAVAILABLE, "the change feed has ended")
        except StorageError as error:
            self._call.finish(Status.UNAVAILABLE, str(error))
        finally:
            self._feed.close()
            # No effect unless the task has failed. The client must not wait for a feed that has stopped.
            self._call.finish(Status.INTERNAL, "the change feed has failed")

    async def _wait_for_client(self) -> None:
        pause_s = _SHORTEST_PAUSE_S
        while self._call.waiting_bytes > _MAX_UNSENT_BYTES and not self._call.done:
            await self._rt.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        if self._call.done:
            self._feed.close()


# --- metrics ----------------------------------------------------------------------------------------------------------
# The metrics of a store's feeds. Source of the names: TiKV components/cdc/src/metrics.rs.


def feed_families(hub: FeedHub) -> Iterator[Family]:
    """Yield the present values."""
    with hub.mutex:
        regions = {queue.region_id for queue in hub.queues}
    quota = hub.settings.memory_quota_bytes
    yield gauge("tikv_cdc_captured_region_total", "Regions that somebody watches.", len(regions))
    yield gauge("tikv_cdc_scan_tasks", "Subscriptions whose scan has not ended.", len(hub.scanning), type="ongoing")
    yield gauge("tikv_cdc_sink_memory_bytes", "Writes that wait for watchers.", hub.queued_bytes)
    yield gauge("tikv_cdc_sink_memory_capacity", "Limit of writes that wait for watchers.", quota)
    yield counter("tikv_cdc_grpc_message_sent_bytes", "Bytes sent to watchers.", by("type", hub.sent_bytes))
