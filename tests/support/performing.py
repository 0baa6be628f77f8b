"""Run RPCs of a `KvService` in the calling thread."""

from collections.abc import Awaitable, Callable
from typing import Any

from pytikv.errors import StorageError
from pytikv.server.services.errors import Blocking, Durable, Result, Waits, not_durable_body
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.tikv import AsyncKvService
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo


def _handler(service: Any, rpc: str) -> Callable[[bytes], Result]:
    """Return the handler of an RPC. Like a port, refuse an unknown one."""
    handler: Callable[[bytes], Result] | None = service.handlers.get(rpc)
    if handler is None:
        raise RpcError(Status.UNIMPLEMENTED, f"{rpc} is not supported", not_processed=True)
    return handler


def execute(service: KvService, rpc: str, request: bytes) -> Result:
    """Start an RPC that has just arrived, and return what is left to do."""
    service.clock.arrive()
    return _handler(service, rpc)(request)


def handle(on_loop: AsyncKvService, rpc: str, request: bytes) -> bytes | Awaitable[bytes]:
    """Call the route of an RPC without a network. Return its response, or an awaitable for it."""
    route = on_loop.unary(rpc, _handler(on_loop.service, rpc))
    return route.handler(request, CallInfo(rpc.encode(), [], None))


def perform(service: KvService, rpc: str, request: bytes) -> bytes:
    """Return the response. A request that must wait for a lock gets the response of its timeout."""
    result = execute(service, rpc, request)
    arrived = service.clock.arrived
    if isinstance(result, Blocking):
        result = result.run()
    if isinstance(result, Waits):
        result = _expire(result)
    if isinstance(result, Durable):
        try:
            service.store.engine.flush(result.ticket)
        except StorageError as error:
            return not_durable_body(error)
        service.durable(result.ticket)
        result = result.body
    assert isinstance(result, bytes)
    return service.answer_metrics.finish(rpc, result, arrived)


def _expire(request: Waits) -> bytes | Durable:
    if not request.waiting.answer.done():
        request.waiting.expire()
    return request.finish(request.waiting.answer.result())
