"""The network of a simulated world: hosts, TCP connections, and links with delays and faults.

A connection has two `SimTransport`s. Written data is split into segments at places that the seed determines, since TCP
does not preserve message boundaries. Each segment is delayed and delivered in order. There is no order between
connections. Faults:

* *partition*, in one or both directions: segments are held until `heal`, as if TCP retransmitted them. New connections
  time out.
* *refusal*, as by a firewall that rejects packets: connections are reset, and new ones are refused until `heal`.
* *break*: both ends see a reset, and data in flight is lost. Use `break_connections`, or the link's `break_chance`.
* *crash* of a process: its ends disappear. The other side sees a reset, or nothing if `silent` (a lost machine).

Memory is not bounded, except by the high-water mark that `write` reports.
"""

import dataclasses
import itertools
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from pytikv.rt.interface import StreamProtocol
from pytikv.rt.tasks import LoopFuture
from pytikv.testing.seeded import SeededRandom

_HIGH_WATER_BYTES: Final = 1 << 20
_LOW_WATER_BYTES: Final = 1 << 18
_FIRST_FREE_PORT: Final = 32768
_OWN_HOST: Final = ("", "0.0.0.0", "127.0.0.1", "localhost", "::", "::1")


type _Item = Callable[[], None]
"""What happens at the other end, such as the arrival of a segment."""


class Process(Protocol):
    """What the network needs of a `SimRuntime`. `lost`: the process crashed together with its machine."""

    name: str
    dead: bool
    lost: bool
    ready: deque[Callable[[], None]]

    async def wait[T](self, awaitable: LoopFuture[T], deadline: float | None) -> T: ...


class Surroundings(Protocol):
    """What the network needs of the `World`."""

    now: float
    rng: SeededRandom

    def knows(self, name: str) -> bool:
        """Tell whether a process of this name exists or existed."""
        ...

    def process(self, name: str) -> Process:
        """Return the current process of this name."""
        ...

    def at(self, when: float, runtime: Any, callback: Callable[[], None]) -> None:
        """Run `callback` in a process at `when`."""
        ...


@dataclasses.dataclass(frozen=True, slots=True)
class Link:
    """The properties of messages from one process to another. Delays are in seconds, uniformly distributed."""

    min_delay: float = 0.0002
    max_delay: float = 0.002
    break_chance: float = 0.0
    """Probability that a write breaks its connection."""


class SimListener:
    """A listening port of a process."""

    def __init__(self, network: Network, runtime: Process, port: int, factory: Callable[[], StreamProtocol]) -> None:
        self._network = network
        self.runtime = runtime
        self.factory = factory
        self.port = port

    async def close(self) -> None:
        """Stop accepting connections. Established connections stay open."""
        self._network.unbind(self)


class SimTransport:
    """One end of a connection. `peer` is the other end."""

    def __init__(self, network: Network, runtime: Process, protocol: StreamProtocol, peer_name: str) -> None:
        self.network = network
        self.runtime = runtime
        self.protocol = protocol
        self.peer: SimTransport
        self.closed = False
        self.peer_name = peer_name
        self.alpn: str | None = None
        """Always None: there is no TLS in a simulation."""
        self._incoming: deque[_Item] = deque()  # in flight to this end, in order
        self._arrived: deque[bytes] = deque()
        self._ending: list[BaseException | None] = []
        self._paused = False
        self._closing = False
        self._full = False
        self._last_arrival = 0.0
        self._under_way_bytes = 0
        self._held: list[_Item] = []

    def write(self, data: bytes) -> bool:
        if self.closed or self._closing or not data:
            return True
        if self.network.chance(self._link().break_chance):
            self.reset(ConnectionResetError("the connection broke"))
            return True
        data = bytes(data)
        self._under_way_bytes += len(data)
        for segment in self.network.cut(data):
            self._send(partial(self.peer.arrive, segment))
        self._full = self._full or self._under_way_bytes > _HIGH_WATER_BYTES
        return not self._full

    def close(self) -> None:
        if not self._closing:
            self._shut(None)

    def abort(self) -> None:
        self._shut(ConnectionResetError("the peer reset the connection"))

    def _shut(self, error: BaseException | None) -> None:
        """Close this end soon. The other end then sees `error`."""
        if not self.closed:
            self._closing = True
            self._send(lambda: self.peer.end(error))
            self.runtime.ready.append(lambda: self.lose(None))

    def discard(self) -> None:
        if not self.closed:
            self._held.clear()
        self.abort()

    def pause_reading(self) -> None:
        self._paused = True

    def resume_reading(self) -> None:
        self._paused = False
        self.runtime.ready.append(self._deliver)

    # --- segments ---

    def _link(self) -> Link:
        return self.network.link(self.runtime.name, self.peer.runtime.name)

    def _send(self, item: _Item) -> None:
        """Call a function at the other end, after the link's delay and in order."""
        network, peer = self.network, self.peer
        there = peer.runtime
        if self._held or network.is_cut(self.runtime.name, there.name):
            self._held.append(item)
            return
        world = network.world
        arrives = world.now + network.delay(self._link())
        if there.dead:
            # The process may have been restarted.
            if not world.process(there.name).dead:
                world.at(arrives, self.runtime, lambda: self.end(ConnectionResetError("no such connection")))
            return
        self._last_arrival = arrives = max(self._last_arrival, arrives)
        peer.expect(item)
        world.at(arrives, there, peer.arrival)

    def expect(self, item: _Item) -> None:
        """Register something that was sent to this end."""
        self._incoming.append(item)

    def arrival(self) -> None:
        """Process the next arrival. Callbacks run in any order, but a stream keeps its order."""
        item = self._incoming.popleft()
        item()

    def release_held(self) -> None:
        """Send what a partition had held back."""
        held, self._held = self._held, []
        for item in held:
            self._send(item)

    def arrive(self, segment: bytes) -> None:
        """Receive a segment."""
        if self.closed:
            self._send(lambda: self.peer.end(ConnectionResetError("the peer had closed the connection")))
        else:
            self._arrived.append(segment)
            self._deliver()

    def end(self, error: BaseException | None) -> None:
        """Receive the end of the peer's stream."""
        if not self.closed:
            self._ending.append(error)
            if error is not None:
                self._arrived.clear()
            self._deliver()

    def _deliver(self) -> None:
        while self._arrived and not self._paused and not self.closed:
            segment = self._arrived.popleft()
            self.peer.taken(len(segment))
            self.protocol.data_received(segment)
        if self._ending and not self._arrived and not self.closed:
            self.lose(self._ending[0])

    def taken(self, size: int) -> None:
        """Count data that the peer has read."""
        self._under_way_bytes -= size
        if self._full and self._under_way_bytes <= _LOW_WATER_BYTES and not self.closed:
            self._full = False
            self.runtime.ready.append(lambda: None if self.closed else self.protocol.writable())

    def reset(self, error: BaseException) -> None:
        """Break the connection. Both ends see `error`, and data in flight is lost."""
        for side in (self, self.peer):
            side._held.clear()
            side._closing = True
            side.runtime.ready.append(partial(side.lose, error))

    def lose(self, error: BaseException | None) -> None:
        """Close this end."""
        if self.closed:
            return
        self.closed = True
        self._arrived.clear()
        self.network.forget(self)
        self.protocol.connection_lost(error)

    def vanish(self, silent: bool) -> None:
        """Close this end because its process has crashed."""
        if self.closed:
            return
        self.closed = True
        self._held.clear()
        self.network.forget(self)
        if not silent:
            self._send(lambda: self.peer.end(ConnectionResetError("the peer's process died")))


class Network:
    """The hosts, links and connections of a `World`."""

    def __init__(self, world: Surroundings, link: Link) -> None:
        self.world = world
        self._default = link
        self._links: dict[tuple[str, str], Link] = {}
        self._cut: set[tuple[str, str]] = set()
        self._refused: set[tuple[str, str]] = set()
        self._listeners: dict[tuple[str, int], SimListener] = {}
        self._transports: dict[SimTransport, None] = {}
        self._next_port: dict[str, int] = {}
        self._rng = world.rng.child("network")

    # --- faults ---

    def set_link(self, link: Link, source: str | None = None, target: str | None = None) -> None:
        """Set the link from `source` to `target`, or the default link if one of them is None."""
        if source is None or target is None:
            self._default = link
        else:
            self._links[source, target] = link

    def partition(self, side: list[str], other: list[str], *, one_way: bool = False) -> None:
        """Separate the processes of two sides. `one_way` holds back only what `side` sends."""
        self._cut.update(itertools.product(side, other))
        if not one_way:
            self._cut.update(itertools.product(other, side))

    def refuse(self, side: list[str], other: list[str]) -> None:
        """Break the connections between two sides, and refuse those that `side` opens to `other`."""
        for a, b in itertools.product(side, other):
            self._refused.add((a, b))
            self.break_connections(a, b)

    def heal(self) -> None:
        """End all partitions and refusals, and send what was held back."""
        self._refused.clear()
        self._cut.clear()
        for transport in list(self._transports):
            transport.release_held()

    def break_connections(self, side: str, other: str | None = None) -> int:
        """Break all connections of `side`, or only those to `other`. Return their number."""
        found = [t for t in self._transports if t.runtime.name == side and other in (None, t.peer.runtime.name)]
        for transport in found:
            transport.reset(ConnectionResetError("the connection broke"))
        return len(found)

    def process_crashed(self, runtime: Process, silent: bool) -> None:
        """Remove the listeners and connections of a crashed process."""
        runtime.lost = silent
        for key in [key for key, listener in self._listeners.items() if listener.runtime is runtime]:
            del self._listeners[key]
        for transport in [t for t in self._transports if t.runtime is runtime]:
            transport.vanish(silent)

    # --- for transports ---

    def link(self, source: str, target: str) -> Link:
        """Return the link between two processes."""
        return self._links.get((source, target), self._default)

    def is_cut(self, source: str, target: str) -> bool:
        """Tell whether a partition holds back what `source` sends to `target`."""
        return (source, target) in self._cut

    def delay(self, link: Link) -> float:
        """Return a random delay."""
        return link.min_delay + (link.max_delay - link.min_delay) * self._rng.random()

    def chance(self, probability: float) -> bool:
        """Return true with this probability. For 0, no random number is drawn."""
        return probability > 0 and self._rng.random() < probability

    def cut(self, data: bytes) -> list[bytes]:
        """Split data into one or two segments."""
        if len(data) < 2 or self._rng.random() < 0.7:
            return [data]
        place = self._rng.randrange(1, len(data))
        return [data[:place], data[place:]]

    def forget(self, transport: SimTransport) -> None:
        """Remove a closed end."""
        self._transports.pop(transport, None)

    # --- for runtimes ---

    def bind(self, runtime: Process, host: str, port: int, factory: Callable[[], StreamProtocol]) -> SimListener:
        """Listen on a port. Raises OSError if it is in use or the host is not this process."""
        if host not in _OWN_HOST and host != runtime.name:
            raise OSError(f"{host} is not an address of {runtime.name}")
        if port == 0:
            port = self._next_port.get(runtime.name, _FIRST_FREE_PORT)
            self._next_port[runtime.name] = port + 1
        if (runtime.name, port) in self._listeners:
            raise OSError(f"{runtime.name}:{port} is in use")
        listener = self._listeners[runtime.name, port] = SimListener(self, runtime, port, factory)
        return listener

    def unbind(self, listener: SimListener) -> None:
        """Stop listening."""
        key = (listener.runtime.name, listener.port)
        if self._listeners.get(key) is listener:
            del self._listeners[key]

    async def connect(
        self, runtime: Process, host: str, port: int, protocol: StreamProtocol, deadline: float
    ) -> SimTransport:
        """Connect `runtime` to `host:port`. This takes one round trip."""
        name = runtime.name if host in _OWN_HOST else host
        if not self.world.knows(name):
            raise socket.gaierror(f"unknown host {host}")
        met: LoopFuture[SimListener | None] = LoopFuture()

        def answer(found: SimListener | None) -> None:
            if not met.done():
                met.set_result(found)

        def ask() -> None:
            self._travel(name, runtime, lambda: answer(self._listeners.get((name, port))))

        target = self.world.process(name)
        # The machine refuses connections to its dead process.
        if target.dead and not target.lost:
            self._travel(runtime.name, runtime, lambda: answer(None))
        else:
            self._travel(runtime.name, target, ask)
        listener = await runtime.wait(met, deadline)
        if listener is None or listener.runtime.dead or (runtime.name, name) in self._refused:
            raise ConnectionRefusedError(f"{host}:{port} refused the connection")
        return self._join(runtime, listener, protocol, f"{host}:{port}")

    def _travel(self, source: str, target: Process, arrival: Callable[[], None]) -> None:
        """Send a packet of the handshake. A partition drops it, so that the connection attempt times out."""
        if not self.is_cut(source, target.name):
            self.world.at(self.world.now + self.delay(self.link(source, target.name)), target, arrival)

    def _join(self, runtime: Process, listener: SimListener, protocol: Any, peer_name: str) -> SimTransport:
        near = SimTransport(self, runtime, protocol, peer_name)
        far = SimTransport(self, listener.runtime, listener.factory(), f"{runtime.name}:1")
        near.peer, far.peer = far, near
        self._transports[near] = self._transports[far] = None
        far.expect(lambda: None if far.closed else far.protocol.connection_made(far))
        far.runtime.ready.append(far.arrival)
        near.protocol.connection_made(near)
        return near
