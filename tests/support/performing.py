"""Run RPCs of a `KvService` in the calling thread."""

from __future__ import annotations

from pytikv.errors import StorageError
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.results import Blocking, Durable, Waits


def perform(service: KvService, rpc: str, request: bytes) -> bytes:
    """Return the response. A request that must wait for a lock gets the response of its timeout."""
    result = service.execute(rpc, request)
    arrived = service.clock.arrived
    if isinstance(result, Blocking):
        result = result.run()
    if isinstance(result, Waits):
        result = _expire(result)
    if isinstance(result, Durable):
        try:
            service.store.engine.flush(result.ticket)
        except StorageError as error:
            return service.not_durable(error)
        service.durable(result.ticket)
        result = result.body
    assert isinstance(result, bytes)
    return service.answer_metrics.finish(rpc, result, arrived)


def _expire(request: Waits) -> bytes | Durable:
    if not request.waiting.answer.done():
        request.waiting.expire()
    return request.finish(request.waiting.answer.result())
