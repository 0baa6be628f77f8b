"""The routes of a store's port: the gRPC service tikvpb.Tikv.

Other methods respond with UNIMPLEMENTED. `server.health` has the health service.
"""

from collections.abc import Awaitable

from pytikv.rt.interface import Runtime
from pytikv.server.services.batch_commands import BatchCommands
from pytikv.server.services.errors import Durable, Unfinished
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.lock_waits import LockWaits
from pytikv.server.services.on_loop import DurableGate, ServiceOnLoop
from pytikv.wire.server import Route, Streaming

_SERVICE = b"/tikvpb.Tikv/"


class AsyncKvService(ServiceOnLoop[Unfinished]):
    """The service of a single store on an event loop."""

    def __init__(self, rt: Runtime, service: KvService) -> None:
        gate = DurableGate(rt, service.store.engine, service.durable, service.metrics)
        super().__init__(rt, service, gate, LockWaits(rt))
        self.handlers = service.handlers
        service.store.txn.runner.use_timers(self.waits.call_later)

    def complete(self, outcome: Unfinished) -> Awaitable[bytes | Durable]:
        """Finish a command; see `run_to_end`."""
        return self.run_to_end(outcome)


def tikv_routes(rt: Runtime, service: KvService) -> dict[bytes, Route]:
    """Return the routes of a store's port, by path."""
    return routes_of(AsyncKvService(rt, service))


def routes_of[U](on_loop: ServiceOnLoop[U]) -> dict[bytes, Route]:
    """Return the routes of a service that already has an event loop."""
    routes: dict[bytes, Route] = {
        _SERVICE + name.encode(): on_loop.unary(name, handler) for name, handler in on_loop.handlers.items()
    }
    routes[_SERVICE + b"BatchCommands"] = Streaming(lambda stream: BatchCommands(on_loop, stream))
    return routes
