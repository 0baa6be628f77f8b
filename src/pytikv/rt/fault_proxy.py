"""`FaultProxy`: a TCP proxy that injects faults into connections.

It listens on 127.0.0.1 and forwards to one address. It runs in its own thread, so it works for blocking and asyncio
code. These faults affect all current and new connections until `heal`:

* `delay(seconds)`: delay all data in both directions, or in one;
* `stall()`: keep connections open and accept new connections, but forward nothing;
* `drop("up")`, `drop("down")`: discard data to the server (up) or from the server (down);
* `refuse()`: reset new connections immediately;
* `reset_after(count, "up")`: reset each connection after this many more bytes in that direction.

`cut()` resets all current connections, `close_all()` closes them normally. A reset sends a real RST (SO_LINGER 0).
After `heal`, stalled data is forwarded unless its sender has reset the connection, while dropped data is lost. Methods
can be called from any thread and return when the fault is active.
"""

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Literal

from pytikv.rt import aio_timers
from pytikv.rt.clock import monotonic
from pytikv.rt.sockets import reset_on_close

Direction = Literal["up", "down"]
_CHUNK_BYTES = 64 << 10
_DELAYED_CHUNKS = 1024
_START_SECONDS = 60.0


class FaultProxy:
    """A proxy to `host:port`, used as a context manager. Connect to its `address`.

    `connections` counts the accepted connections, `bytes_passed` and `bytes_dropped` the forwarded and discarded bytes.
    `spares` is a function that returns the source ports of the connections to exempt from faults. It may block.
    """

    def __init__(
        self, host: str, port: int, *, listen_port: int = 0, spares: Callable[[], Iterable[int]] | None = None
    ) -> None:
        self._spares = spares
        self._spared: set[int] = set()
        self._sorted = 0  # the number of connections that `_spared` covers
        self._sorting = asyncio.Lock()
        self._target = (host, port)
        self._listen_port = listen_port
        # The default loop of Windows shuts a socket down before it closes it, so the peer would never see a reset.
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="pytikv-fault-proxy", daemon=True)
        self._server: asyncio.Server | None = None
        self._links: set[_Link] = set()
        self._faults = _Faults()
        self._no_faults = _Faults()
        self.port = 0
        self.connections = 0
        self.bytes_passed: dict[Direction, int] = {"up": 0, "down": 0}
        self.bytes_dropped: dict[Direction, int] = {"up": 0, "down": 0}

    @property
    def address(self) -> str:
        """The proxy's own `host:port`."""
        return f"127.0.0.1:{self.port}"

    def __enter__(self) -> FaultProxy:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> FaultProxy:
        """Start listening, and return the proxy. Raises OSError."""
        self._thread.start()
        try:
            asyncio.run_coroutine_threadsafe(self._start(), self._loop).result(_START_SECONDS)
        except OSError:
            self.close()
            raise
        return self

    def close(self) -> None:
        """Stop listening, and reset all connections."""
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result(_START_SECONDS)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_START_SECONDS)
        self._loop.close()

    # --- faults -------------------------------------------------------------------------------------------------------

    def delay(self, seconds: float, direction: Direction | None = None) -> None:
        """Delay all data in one direction, by default in both."""
        directions: tuple[Direction, ...] = ("up", "down") if direction is None else (direction,)
        self._change(lambda faults: faults.delay_seconds.update(dict.fromkeys(directions, seconds)))

    def stall(self) -> None:
        """Forward nothing, but keep connections open."""
        self._change(lambda faults: faults.open.clear())

    def drop(self, direction: Direction) -> None:
        """Discard all data in one direction."""
        self._change(lambda faults: faults.dropped.add(direction))

    def refuse(self) -> None:
        """Reset new connections."""
        self._change(lambda faults: setattr(faults, "refusing", True))

    def reset_after(self, count: int, direction: Direction = "down") -> None:
        """Reset each connection after `count` more bytes in this direction. These bytes are still forwarded."""

        def change(faults: _Faults) -> None:
            faults.reset_after[direction] = count
            self._for_all(lambda link: link.left.update({direction: count}))

        self._change(change)

    def heal(self) -> None:
        """End all faults and forward the data that was held back."""

        def change(faults: _Faults) -> None:
            faults.heal()
            for link in self._links:
                link.left.clear()

        self._change(change, is_fault=False)

    def cut(self) -> None:
        """Reset all current connections."""
        self._change(lambda _: self._for_all(_Link.reset))

    def close_all(self) -> None:
        """Close all current connections normally."""
        self._change(lambda _: self._for_all(_Link.close))

    def _change(self, act: Callable[[_Faults], object], *, is_fault: bool = True) -> None:
        async def run() -> None:
            if is_fault:
                await self._sort()
            act(self._faults)

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(_START_SECONDS)

    # --- in the proxy's thread ----------------------------------------------------------------------------------------

    async def _start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._listen_port)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _stop(self) -> None:
        if self._server is not None:
            self._server.close()
        for link in list(self._links):
            link.reset()
        tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._loop.shutdown_default_executor()

    def _for_all(self, act: Callable[[_Link], None]) -> None:
        for link in list(self._links):
            if link.port not in self._spared:
                act(link)

    async def _sort(self) -> None:
        """Find out which of the connections so far are spared."""
        wanted = self.connections
        async with self._sorting:
            if self._spares is not None and self._sorted < wanted:
                covered, found = self.connections, await asyncio.to_thread(self._spares)
                # The system's list of connections can have gaps while it changes.
                self._spared = {*found, *(link.port for link in self._links if link.port in self._spared)}
                self._sorted = covered

    def _faults_of(self, port: int) -> _Faults:
        return self._no_faults if port in self._spared else self._faults

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        _, port = writer.get_extra_info("peername") or ("", 0)
        try:
            if self._faults.is_any or self._sorting.locked():
                await self._sort()
            if self._faults_of(port).refusing:
                raise ConnectionRefusedError
            upstream_reader, upstream = await asyncio.open_connection(*self._target)
        except OSError, asyncio.CancelledError:
            _abort(writer)
            return
        faults = self._faults_of(port)
        link = _Link(writer, upstream, dict(faults.reset_after), port)
        self._links.add(link)
        if faults.refusing:
            # The fault began while the proxy connected to the server.
            link.reset()
        try:
            await asyncio.gather(
                self._pump(link, reader, upstream, "up"), self._pump(link, upstream_reader, writer, "down")
            )
        finally:
            self._links.discard(link)
            link.close()

    async def _pump(
        self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: Direction
    ) -> None:
        """Forward one direction until it ends. If one side breaks, reset the other one too."""
        line = _DelayLine(reader, lambda: self._faults_of(link.port).delay_seconds.get(direction, 0.0))
        try:
            while data := await line.read():
                faults = self._faults_of(link.port)
                if not faults.open.is_set():
                    await faults.open.wait()
                    # On a real link, stalled data waits in its sender's kernel, and a reset discards it.
                    if reader.exception() is not None:
                        link.reset()
                        return
                if direction in faults.dropped:
                    self.bytes_dropped[direction] += len(data)
                    continue
                data, last = link.allowed(data, direction)
                self.bytes_passed[direction] += len(data)
                writer.write(data)
                await writer.drain()
                if last:
                    link.reset()
                    return
            faults = self._faults_of(link.port)
            await faults.open.wait()
            if direction not in faults.dropped:
                writer.write_eof()
        except OSError:
            link.reset()


class _DelayLine:
    """Returns each chunk of a stream `delay()` seconds after its arrival, however many others wait before it."""

    def __init__(self, reader: asyncio.StreamReader, delay: Callable[[], float]) -> None:
        self._reader = reader
        self._delay = delay
        self._chunks: deque[tuple[float, bytes]] = deque()  # with the times when they are due

    async def read(self) -> bytes:
        if not self._chunks:
            await self._read_ahead()
        due = self._chunks[0][0]
        while (left_s := due - monotonic()) > 0:
            if len(self._chunks) >= _DELAYED_CHUNKS or not self._chunks[-1][1]:
                await aio_timers.sleep(left_s)
                break
            with contextlib.suppress(TimeoutError):
                async with aio_timers.timeout(left_s):
                    await self._read_ahead()
        return self._chunks.popleft()[1]

    async def _read_ahead(self) -> None:
        data = await self._reader.read(_CHUNK_BYTES)
        self._chunks.append((monotonic() + self._delay(), data))


class _Faults:
    def __init__(self) -> None:
        self.open = asyncio.Event()
        self.heal()

    @property
    def is_any(self) -> bool:
        is_delayed = any(self.delay_seconds.values())
        return is_delayed or self.refusing or bool(self.dropped or self.reset_after) or not self.open.is_set()

    def heal(self) -> None:
        self.delay_seconds: dict[Direction, float] = {}
        self.dropped: set[Direction] = set()
        self.refusing = False
        self.reset_after: dict[Direction, int] = {}
        self.open.set()


class _Link:
    """One connection with both its sides, and the number of bytes until it is reset."""

    def __init__(
        self, client: asyncio.StreamWriter, server: asyncio.StreamWriter, left: dict[Direction, int], port: int
    ) -> None:
        self.port = port
        self._sides = (client, server)
        self.left = left

    def allowed(self, data: bytes, direction: Direction) -> tuple[bytes, bool]:
        """Return the part of `data` that may pass, and whether the connection must be reset after that part."""
        left = self.left.get(direction)
        if left is None:
            return data, False
        self.left[direction] = max(0, left - len(data))
        return data[:left], len(data) >= left

    def reset(self) -> None:
        for side in self._sides:
            _abort(side)

    def close(self) -> None:
        for side in self._sides:
            side.close()


def _abort(writer: asyncio.StreamWriter) -> None:
    """Reset the connection."""
    reset_on_close(writer.get_extra_info("socket"))
    writer.transport.abort()
