"""Runs a server as a command until SIGINT or SIGTERM."""

import contextlib
import json
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from pytikv.errors import TikvError
from pytikv.rt.interface import Future, Runtime
from pytikv.rt.main import StopRequest, log_to_stderr, run_main, unless_stopped
from pytikv.server.engine.interface import Engine
from pytikv.server.ports import Port
from pytikv.wire.errors import RpcError


class _Config(Protocol):
    def check(self) -> None: ...


class BaseServer[C: _Config](ABC):
    """A server with an engine, ports and background work. It serves from `await start()` until `await stop()`."""

    def __init__(self, rt: Runtime, config: C, engine: Engine | None = None) -> None:
        self.rt = rt
        self.config = config
        self.engine = engine
        self.ports: dict[str, Port] = {}
        self._background: Future[None] | None = None

    async def start(self) -> None:
        """Open everything and serve. After an error, everything is closed again.

        Raises ConfigError, StorageError, ConnectionFailed (PD), OSError (a port is used or not allowed) and
        ssl.SSLError.
        """
        self.config.check()
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    @abstractmethod
    async def _start(self) -> None:
        """Open everything and serve."""

    @abstractmethod
    async def stop(self) -> None:
        """Close everything. Idempotent, also after a failed start."""

    def _start_background(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        """Run `work`, which `stop` must end."""
        done = self._background = self.rt.create_future()

        async def run() -> None:
            try:
                await work()
            finally:
                done.set_result(None)

        self.rt.spawn(run(), name=name)

    async def _close_ports(self, deadline: float) -> None:
        """Accept no new connections, and let running requests finish until `deadline`."""
        ports, self.ports = self.ports, {}
        await self.rt.gather(*(port.close(self.rt, deadline) for port in ports.values()))

    async def _wait_for_background(self, deadline: float) -> None:
        background, self._background = self._background, None
        if background is not None:
            # At most one step is running. The closed engine rejects whatever it still does.
            with contextlib.suppress(TimeoutError):
                await self.rt.wait(background, deadline)

    async def _close_engine(self) -> None:
        engine, self.engine = self.engine, None
        if engine is not None:
            await self.rt.run_blocking(engine.close)


def run_server[S: BaseServer[Any]](
    command: str,
    create: Callable[[Runtime, Callable[[], None]], S],
    address: Callable[[S], str],
    *,
    as_json: bool = False,
) -> int:
    """Run a server until SIGINT or SIGTERM. Returns the exit code: 0 after a clean stop, 1 after a failure.

    A signal also ends a start that waits, for example for PD. `create(rt, fail)` creates the server, which calls `fail`
    when it cannot go on. The server is then stopped. Prints one flushed line, ``ready ADDRESS``, when clients can
    connect. With `as_json` the line is ``{"ready": ADDRESS}``. Everything else goes to standard error.
    """

    async def serve(rt: Runtime, stop: StopRequest) -> int:
        has_failed = False

        def fail() -> None:
            nonlocal has_failed
            has_failed = True
            stop.set()

        server = create(rt, fail)
        try:
            is_ready = await unless_stopped(server.start(), stop)
        except (TikvError, RpcError, OSError) as error:
            sys.stderr.write(f"pytikv {command}: {_reason(error)}\n")
            return 1
        if not is_ready:
            return int(has_failed)
        sys.stdout.write((json.dumps({"ready": address(server)}) if as_json else f"ready {address(server)}") + "\n")
        sys.stdout.flush()
        await stop.wait()
        await server.stop()
        return int(has_failed)

    log_to_stderr()
    return run_main(serve)


def _reason(error: Exception) -> str:
    """Return the text of an error, without the number of an OSError."""
    if isinstance(error, OSError) and error.strerror and error.filename is None:
        return error.strerror
    return str(error)


async def stops_within(rt: Runtime, stopping: Future[None], seconds: float) -> bool:
    """Wait for `seconds`, or until `stopping` is done. Return whether `stopping` is done."""
    try:
        await rt.wait(stopping, rt.now() + seconds)
    except TimeoutError:
        return False
    return True
