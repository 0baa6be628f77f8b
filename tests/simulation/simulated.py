"""The common parts of all simulations: a server that can crash, clients that die, and options drawn from a seed.

One seed is one run. `SimulationOptions` contains the drawn options, such as the speed of links and disk. In a
`SimulatedRun`, which each kind of simulation extends:

* the server (the real PD and store) uses a memory engine that knows what was flushed. A crash loses the rest, and the
  server restarts with what is left (`SimServer`);
* clients run the workload, each in its own process. Some die at any point and are replaced by new clients;
* the `nemesis` injects faults, with pauses in between. After `_FAULTY_SECONDS` there are no more faults, so the run
  must come to an end;
* at the end everything is read once more, which must succeed.

A run fails if it raises an error that is not a client's, logs an error, or does not end. Equal runs have equal
`digest`s.
"""

import contextlib
import dataclasses
import gc
import logging
import random
import traceback
import warnings
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Final, Protocol

from pytikv.client import lifetime as handle
from pytikv.errors import TikvError
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.seeded import SeededRandom
from pytikv.testing.sim import Link, SimRuntime, World
from tests.simulation.disk import Disk, DiskFull

SERVER: Final = "server"
PD_ADDRESS: Final = "server:2379"

_VIRTUAL_SECONDS: Final = 1200.0
"""A simulation that takes more virtual time than this fails as hung. A slow run of migrations takes about 600 s."""
_FAULTY_SECONDS: Final = 100.0
_CALM_SECONDS: Final = 3.0
_LOOK_SECONDS: Final = 0.2
_TIMEOUT_S: Final = 2.0


@dataclasses.dataclass(frozen=True, slots=True)
class SimulationOptions:
    """The options that all kinds of runs have.

    `max_delay_seconds`: maximum delay of a message. `disk_seconds`: half of the maximum time of a flush.
    `pause_seconds`: mean pause of a client between two operations.
    """

    api_version: str = "1"
    clients: int = 4
    operations: int = 40
    keys: int = 3
    break_chance: float = 0.0
    max_delay_seconds: float = 0.002
    disk_seconds: float = 0.001
    pause_seconds: float = 0.05
    fault_every_seconds: float = 0.4
    fault_lasts_seconds: float = 0.4
    storm_seconds: float = 2.0
    client_deaths: int = 1
    clock_step_seconds: float = 0.0
    """The resolution of the server's clock. Within a step, PD's timestamps are consecutive."""
    sync: bool = True

    @staticmethod
    def drawn(rng: random.Random) -> dict[str, Any]:
        """Draw the fields from `rng`."""
        return {
            "api_version": rng.choice(["1", "1ttl", "2"]),
            "clients": rng.randint(2, 6),
            "keys": rng.randint(1, 4),
            "break_chance": rng.choice([0.0, 0.0, 0.002, 0.02]),
            "max_delay_seconds": rng.choice([0.002, 0.02, 0.2]),
            "disk_seconds": rng.choice([0.001, 0.01, 0.1]),
            "pause_seconds": rng.choice([0.05, 0.005]),
            "fault_every_seconds": rng.choice([0.1, 0.4, 1.5]),
            "fault_lasts_seconds": rng.choice([0.05, 0.4, 1.5]),
            "storm_seconds": rng.choice([0.5, 2.0, 10.0]),
            "client_deaths": rng.choice([0, 1, 2]),
        }


@dataclasses.dataclass(frozen=True, slots=True)
class Outcome(ABC):
    """The result of a run. `error` is what ended the run early, or None."""

    seed: int
    options: SimulationOptions
    digest: str
    virtual_seconds: float
    faults: dict[str, int]
    error: BaseException | None

    @abstractmethod
    def counts(self) -> dict[str, int]: ...

    def judgement(self) -> str:
        """Say what is wrong with the history. Empty if it is correct, or if the run keeps none."""
        return ""

    def history_lines(self) -> Iterator[str]:
        """Yield the history as JSON lines, if the run keeps one."""
        return iter(())

    @property
    def ok(self) -> bool:
        return self.error is None and not self.judgement()

    passed = ok

    def describe(self) -> str:
        """Describe what went wrong, or return one line."""
        counts = ", ".join(f"{count} {status}" for status, count in self.counts().items())
        head = f"seed {self.seed}: {counts} in {self.virtual_seconds:.1f} virtual seconds"
        if self.error is not None:
            return f"{head}\n{type(self.error).__name__}: {self.error}\n{self.options}"
        return head if self.ok else f"{head}\n{self.judgement()}\n{self.options}"


class Machines(ABC):
    """The servers of a run, with a disk for each process name. After a crash they restart with the flushed data."""

    def __init__(self, run: SimulatedRun, engines: dict[str, Disk]) -> None:
        self._run = run
        self._world = run.world
        self._disk_rng = random.Random(run.seed)
        self.engines = engines

    @abstractmethod
    def _boot(self, rt: SimRuntime) -> None:
        """Start the server of a new process."""

    @abstractmethod
    def split(self, border: bytes) -> bool:
        """Start to split a region at `border`. Return False if that is not possible now."""

    def start(self) -> None:
        for name in self.engines:
            self._start(self._world.process(name))

    def revive(self, name: str) -> None:
        """Restart a process if it is dead."""
        if self._world.process(name).dead:
            self._start(self._world.restart(name))

    def heal(self, name: str) -> None:
        """End the faults of a process."""
        self._world.resume(name)
        self.revive(name)

    def _start(self, rt: SimRuntime) -> None:
        rt.on_crash(lambda: self._lose_writes(rt.name))
        rt.blocking_max_s = self._run.options.disk_seconds
        self._boot(rt)

    def _lose_writes(self, name: str) -> None:
        """Keep what is left of a disk after a crash. In two of three runs, all unflushed writes are lost."""
        writes = self.engines[name].unflushed if self._run.seed % 3 == 2 else 0
        kept = self._disk_rng.choice((0, self._disk_rng.randint(0, writes), writes))
        self.engines[name] = self.engines[name].after_crash(kept)


class SimServer(Machines):
    """PD and one store in the process `SERVER`."""

    server: Server

    @property
    def rt(self) -> SimRuntime:
        """Its process, dead or alive."""
        return self._world.process(SERVER)

    def _boot(self, rt: SimRuntime) -> None:
        options = self._run.options
        rt.clock_step_s = options.clock_step_seconds
        config = ServeConfig(
            pd_addr=PD_ADDRESS,
            addr="server:20160",
            status_addr="server:20180",
            api_version=options.api_version,
            # Simulated host names are not loopback addresses.
            insecure=True,
            sync=options.sync,
        )
        self.server = Server(rt, config, engine=self.engines[SERVER])
        self._run.spawn(rt, self.server.start(), name="server")

    def split(self, border: bytes) -> bool:
        """Split a region at `border`. Return False if the server is down."""
        rt, store = self.rt, self.server.store
        if rt.dead or store is None:
            return False

        def split() -> None:
            region = store.regions.search(border)
            if region is not None and region.start_key != border:
                store.split(region, [border])

        self._run.spawn(rt, rt.run_blocking(split), name="split")
        return True


class FaultInjector(Protocol):
    """What a run needs of its `nemesis.Nemesis`."""

    rng: SeededRandom
    faults: dict[str, int]

    def strike(self, here: SimRuntime) -> None:
        """Inject a random fault, which ends after some time."""

    def heal(self) -> None: ...


class SimulatedRun(ABC):
    """One run with its world. Subclasses define what clients do and how the result is checked."""

    pd_address = PD_ADDRESS
    client_type: Any
    engine_type: type[Disk] = Disk

    def __init__(self, seed: int, options: SimulationOptions) -> None:
        self.seed = seed
        self.options = options
        self.world = World(seed, link=Link(max_delay=options.max_delay_seconds, break_chance=options.break_chance))
        self.failures: list[BaseException] = []
        self.running: dict[str, int] = {}  # running clients: the number of the current process for each name
        self.names: dict[str, None] = {}
        self.machines = self.make_machines()
        self.nemesis = self.make_nemesis()
        self._started = 0

    # --- defined by subclasses ----------------------------------------------------------------------------------------

    def client_options(self) -> dict[str, Any]:
        """Return the options of all clients."""
        return {
            "api_version": 2 if self.options.api_version == "2" else 1,
            "timeout": _TIMEOUT_S,
            "rpc_timeout": _TIMEOUT_S / 2,
            "connect_timeout": _TIMEOUT_S / 2,
            "pd_timeout": _TIMEOUT_S / 2,
        }

    def start_servers(self) -> None:
        """Start the servers. Clients connect to `pd_address`."""
        self.machines.start()

    def make_machines(self) -> Machines:
        self.server = SimServer(self, {SERVER: self.engine_type()})
        return self.server

    @abstractmethod
    def make_nemesis(self) -> FaultInjector: ...

    @abstractmethod
    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        """Run one client from start to end."""

    async def prepare(self, here: SimRuntime) -> None:
        """Prepare the data before clients start. There are no faults yet."""
        return

    @abstractmethod
    async def finish(self, here: SimRuntime) -> None:
        """Read everything once more. All faults have ended."""

    @abstractmethod
    def borders(self) -> list[bytes]:
        """Return the keys at which regions may be split."""

    # --- the run ------------------------------------------------------------------------------------------------------

    def play(self) -> BaseException | None:
        """Run to the end. Return the error that ended the run early, instead of raising it."""
        return play_out(self.world, self._main(), self.failures)

    async def _main(self) -> None:
        here = self.world.process("main")
        self.start_servers()
        await self.prepare(here)
        for number in range(self.options.clients):
            self.start_client(f"client-{number}")
        while self.running and not self.failures:
            await self._storm(here)
            self.nemesis.heal()
            calm_until = here.now() + _CALM_SECONDS
            while self.running and here.now() < calm_until:
                await here.sleep(_LOOK_SECONDS)
        if not self.failures:
            await self.finish(here)

    async def _storm(self, here: SimRuntime) -> None:
        """Inject faults for some time, but none after `_FAULTY_SECONDS`, so that the run can end."""
        end = here.now() + self.options.storm_seconds
        while self.running and not self.failures and here.now() < end and self.world.now < _FAULTY_SECONDS:
            self.nemesis.strike(here)
            await here.sleep(self.nemesis.rng.expovariate(1 / self.options.fault_every_seconds))

    def spawn(self, rt: SimRuntime, work: Awaitable[Any], *, name: str) -> None:
        """Run `work` in a process. Unexpected errors fail the run."""
        rt.spawn(self._guard(rt, work), name=name)

    async def _guard(self, rt: SimRuntime, work: Awaitable[Any]) -> None:
        try:
            await work
        except Exception as error:
            # Errors that are caused by the crash of the process are ignored.
            if not rt.dead:
                self.failures.append(error)

    # --- clients ------------------------------------------------------------------------------------------------------

    def start_client(self, name: str) -> None:
        """Start a client. If a client of this name is running, kill that client first."""
        rt = self.world.restart(name) if self.world.knows(name) else self.world.process(name)
        self._started += 1
        self.names[name] = None
        self.running[name] = self._started
        self.spawn(rt, self._client(rt, self._started), name="client")

    async def _client(self, rt: SimRuntime, number: int) -> None:
        try:
            await self.client(rt, number, self.world.rng.child(f"client {number}"))
        finally:
            if self.running.get(rt.name) == number:
                del self.running[rt.name]

    def start_background(self, name: str, work: Callable[[SimRuntime, Any], Awaitable[None]]) -> None:
        """Run `work` with a client in a process of its own, which is never killed and not waited for."""
        rt = self.world.process(name)
        self.spawn(rt, self._with_client(rt, work), name=name)

    async def _with_client(self, rt: SimRuntime, work: Callable[[SimRuntime, Any], Awaitable[None]]) -> None:
        client = await self.connect(rt)
        # Background work ends when no client is running, so it must not begin before the first one.
        while not self._started:
            await rt.sleep(_LOOK_SECONDS)
        await work(rt, client)
        await attempt(client.close())

    async def connect(self, rt: SimRuntime, **options: Any) -> Any:
        """Connect a client, and retry while the server is down. `options` extend those of the run."""
        while True:
            try:
                return await self.client_type._open(rt, f"tikv://{self.pd_address}", self.client_options() | options)
            except TikvError as error:
                if not error.retryable:
                    raise
                await rt.sleep(0.1)


def play_out(world: World, main: Coroutine[Any, Any, None], failures: list[BaseException]) -> BaseException | None:
    """Run `main` and close the world. Return its error, or else the first of `failures`, which gets logged errors."""
    with ignore_leftovers(world), world, errors_logged(failures):
        try:
            world.run(main, _VIRTUAL_SECONDS)
        except Exception as failure:
            failures.insert(0, failure)
        error = failures[0] if failures else None
        failures.clear()
        forget_locals(error)
    return error


async def attempt(call: Awaitable[object]) -> None:
    """Wait for a call of a client that may fail, because there may be faults."""
    with contextlib.suppress(TikvError):
        await call


def forget_locals(error: BaseException | None) -> None:
    """Clear the frames of an error and its causes, because they keep the run's world alive."""
    seen: set[int] = set()
    # A re-raised error may be its own context.
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        traceback.clear_frames(error.__traceback__)
        error = error.__cause__ or error.__context__


@contextlib.contextmanager
def errors_logged(failures: list[BaseException]) -> Iterator[None]:
    """Collect errors that the library logs: if a background task dies, the run fails."""

    class Collector(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            # A store reports an injected fault. The redaction of logs has replaced the error by its class name.
            if DiskFull.__name__ in (record.args or ()):
                return
            error = record.exc_info[1] if record.exc_info else None
            failures.append(error or RuntimeError(record.getMessage()))

    logger, collector = logging.getLogger("pytikv"), Collector(logging.ERROR)
    # Crashes and broken connections are expected.
    propagate, logger.propagate = logger.propagate, False
    logger.addHandler(collector)
    try:
        yield
    finally:
        logger.removeHandler(collector)
        logger.propagate = propagate


@contextlib.contextmanager
def ignore_leftovers(world: World) -> Iterator[None]:
    """Ignore unstarted coroutines and unclosed clients, which dead processes leave behind."""
    # Warnings about earlier garbage must not be ignored.
    gc.collect(1)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
        warnings.filterwarnings("ignore", "a pytikv (client|watch) was not closed", ResourceWarning)
        warnings.filterwarnings("ignore", "transaction .* was neither committed nor rolled back", ResourceWarning)
        # Collect garbage only at the end, so that finalizers run at a known point where their warnings are ignored.
        # The run's objects stay young meanwhile, so the rest of the program's objects need not be searched.
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
            for connection in list(handle._open):
                if isinstance(connection.rt, SimRuntime) and connection.rt.world is world:
                    # Like a forked child, a dead process must not touch its connections.
                    connection._leave_to_parent()
            gc.collect(1)
        finally:
            if was_enabled:
                gc.enable()
