"""Deterministic simulation of processes and a network in virtual time, controlled by a seed.

A `World` contains named processes. Each has a `SimRuntime`, which implements `rt.interface`, so whole clusters and
their clients run in one thread. Nothing really waits: the clock jumps to the next timer. The seed determines everything
that could vary: the order of ready callbacks, the delay of messages, the segments of a stream, the duration of
"blocking" work. The same seed gives the same run, event by event, in every process and for every PYTHONHASHSEED. This
requires that the code takes time and random numbers from the runtime and never iterates over a set of objects. Compare
`World.digest` of two runs to check this. Random numbers are split by name (`SeededRandom.child`).

* Clocks: the monotonic clock of each process starts at a different value, so comparing them across processes fails
  visibly. A monotonic clock can run fast or slow, and the wall clock can be skewed.
* `crash` calls the hooks of `SimRuntime.on_crash` (a disk loses what was not synced), stops all tasks where they are
  and informs the peers through the network. The runtime cannot be used again; `restart` creates a new runtime.
* `pause` suspends a process like SIGSTOP. Its callbacks wait for `resume`.

`World.run` raises SimulationStuck if no event is left or if a million steps happen at the same time, and TimeoutError
when the given virtual time is over. Errors from `run` have a note with the seed.
"""

import hashlib
import heapq
import importlib
import itertools
import logging
import random
from array import array
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, cast

from pytikv.errors import ClientClosed
from pytikv.rt.clock import ambient_clock
from pytikv.rt.interface import Extend, Future, SharedFutureLike, StreamProtocol, WithoutLeases
from pytikv.rt.tasks import Cancelled, Loop, LoopFuture, LoopTask, LoopTimer
from pytikv.rt.waits import gather, wait_shared, with_deadline
from pytikv.testing.seeded import SeededRandom
from pytikv.testing.sim_network import Link, Network, SimListener, SimTransport

__all__ = ["Link", "SeededRandom", "SimRuntime", "SimulationStuck", "World"]


# This logger is not redacted, because a failed test needs the whole exception.
logger: Final = logging.getLogger("pytikv.testing")

_EPOCH_S: Final = 1_700_000_000.0
_STEPS_WITHOUT_TIME: Final = 1_000_000
_TRACE_LINES: Final = 200
_HASHED_TOGETHER: Final = 4096
_BLOCKING_MAX_S: Final = 0.001


type _Step = tuple[SimRuntime, Callable[[], None]]


class SimulationStuck(RuntimeError):
    """No event is left, or time does not advance."""


class _Ready(deque[Callable[[], None]]):
    """The ready queue of a process. It passes callbacks to the world, which chooses the next callback to run."""

    def __init__(self, queue: list[_Step], runtime: SimRuntime) -> None:
        super().__init__()
        self._queue = queue
        self._runtime = runtime

    def append(self, callback: Callable[[], None], /) -> None:
        if not self._runtime.dead:
            self._queue.append((self._runtime, callback))


class SimRuntime(Loop, WithoutLeases):
    """The runtime of one process on the world's clock and network. Created by `World.process` and `World.restart`."""

    Cancelled: type[BaseException] = Cancelled

    def __init__(self, world: World, name: str, incarnation: int) -> None:
        super().__init__()
        self.world = world
        self.name = name
        self.dead = False
        self.lost = False
        self.paused = False
        self.clock_skew = 0.0
        self.clock_rate = 1.0
        """The speed of the monotonic clock. Set it before the process runs."""
        self.clock_step_s = 0.0
        self.blocking_max_s = _BLOCKING_MAX_S
        self.rng: random.Random = world.rng.child(f"process {name} {incarnation}")
        self.ready: deque[Callable[[], None]] = _Ready(world.queue, self)
        self.number = world.next_number()
        self._origin = float(world.rng.child(f"origin {name} {incarnation}").randrange(1 << 20))
        self._tasks: dict[LoopTask[Any], None] = {}
        self._crash_hooks: list[Callable[[], None]] = []

    def now(self) -> float:
        """Each process starts at a different value."""
        return self.world.now * self.clock_rate + self._origin

    def time(self) -> float:
        """Returns the world's time plus `clock_skew`, in steps of `clock_step_s`."""
        now_s = _EPOCH_S + self.world.now + self.clock_skew
        return now_s - now_s % self.clock_step_s if self.clock_step_s else now_s

    system_time = time

    def task[T](self, coroutine: Coroutine[Any, Any, T], *, name: str, context: Context | None = None) -> LoopTask[T]:
        """Start a task. Its ambient deadlines use this process's clock."""
        if self.dead:
            coroutine.close()
            raise self._crashed()
        context = copy_context() if context is None else context
        context.run(ambient_clock.set, self.now)
        task = super().task(coroutine, name=name, context=context)
        self._tasks[task] = None
        return task

    def _crashed(self) -> ClientClosed:
        """Return the error for clean-up code that tries to wait while its process is crashing."""
        return ClientClosed(f"the process {self.name} has crashed")

    def task_ended(self, task: LoopTask[Any]) -> None:
        """Remove a finished task."""
        self._tasks.pop(task, None)

    def create_future(self) -> LoopFuture[Any]:
        return LoopFuture()

    async def wait[T](
        self, awaitable: Future[T] | SharedFutureLike[T], deadline: float | None, source: object = None
    ) -> T:
        if awaitable.done():
            return awaitable.result()
        if self.dead:
            raise self._crashed()
        if isinstance(awaitable, LoopFuture):
            awaitable.deadline = deadline
            return cast("T", await awaitable)
        return await wait_shared(cast("SharedFutureLike[T]", awaitable), deadline, self.ready.append)

    async def sleep(self, seconds: float) -> None:
        if self.dead:
            raise self._crashed()
        over: LoopFuture[None] = LoopFuture()
        self.world.at((self.now() + seconds - self._origin) / self.clock_rate, self, partial(over.set_result, None))
        await over

    async def gather[T](self, *coroutines: Coroutine[Any, Any, T]) -> list[T]:
        # The coroutines are closed, so that none is left unawaited.
        if self.dead:
            for coroutine in coroutines:
                coroutine.close()
            raise self._crashed()
        return await gather(self, coroutines)

    async def with_deadline[T](self, coroutine: Coroutine[Any, Any, T], deadline: float, extend: Extend = None) -> T:
        if self.dead:
            coroutine.close()
            raise self._crashed()
        return await with_deadline(self, coroutine, deadline, extend)

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> LoopTask[Any]:
        task = self.task(coroutine, name=name)
        task.on_done = _log_failure
        return task

    def call_soon(self, callback: Callable[[], None]) -> None:
        """The seed determines the order."""
        self.ready.append(callback)

    def check_loop(self) -> None:
        """There is only one loop."""

    def call_at(self, when: float, callback: Callable[[], None]) -> LoopTimer:
        timer = LoopTimer(self, callback)
        self.world.at((when - self._origin) / self.clock_rate, self, timer.fire)
        return timer

    def timer_cancelled(self) -> None:
        """Nothing to do: a cancelled timer has no effect when it fires."""

    async def run_blocking[T](self, function: Callable[..., T], *args: Any) -> T:
        """Calls the function between two pauses of up to `blocking_max_s` each."""
        await self.sleep(self.rng.uniform(0, self.blocking_max_s))
        result = function(*args)
        await self.sleep(self.rng.uniform(0, self.blocking_max_s))
        return result

    async def import_module(self, name: str) -> None:
        """Takes no time and no turn, so that a run does not depend on what its process has imported before."""
        importlib.import_module(name)

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: object = None
    ) -> SimTransport:
        """`host` is the name of a process. `tls` is ignored."""
        return await self.world.network.connect(self, host, port, protocol, deadline)

    async def listen(
        self, host: str, port: int, factory: Callable[[], StreamProtocol], *, tls: object = None
    ) -> SimListener:
        """`host` is this process's name or a local address."""
        return self.world.network.bind(self, host, port, factory)

    def on_crash(self, hook: Callable[[], None]) -> None:
        """Call `hook` when this process crashes, before its tasks end. A disk then loses what was not synced."""
        self._crash_hooks.append(hook)

    async def close(self) -> None:
        """Cancel the other tasks of this process and wait for them."""
        others = [task for task in self._tasks if task is not self.current]
        for task in others:
            task.cancel()
        while any(not task.finished for task in others):
            await self.sleep(0)

    def crash(self) -> None:
        for hook in self._crash_hooks:
            hook()
        self.end()

    def end(self) -> None:
        """Stop all tasks where they are. Nothing of this process runs afterwards."""
        self.dead = True
        for task in list(self._tasks):
            task.close()
        self._tasks.clear()


class World:
    """A simulated world. `network` controls links, partitions and connections."""

    def __init__(self, seed: int, *, link: Link | None = None) -> None:
        self.seed = seed
        self.now = 0.0
        self.rng = SeededRandom(f"{seed}")
        self.network = Network(self, link or Link())
        self.queue: list[_Step] = []
        """The callbacks that are ready, of all processes."""
        self._recent: deque[_Step | float | str] = deque(maxlen=_TRACE_LINES)
        self._choose = self.rng.child("scheduler")
        self._events: list[tuple[float, int, SimRuntime, Callable[[], None]]] = []
        self._sequence = 0
        self._numbers = itertools.count()
        self._processes: dict[str, SimRuntime] = {}
        self._incarnations: dict[str, int] = {}
        self._waiting_for_resume: dict[SimRuntime, list[Callable[[], None]]] = {}
        self._hash = hashlib.blake2b(digest_size=16)
        self._unhashed: list[float] = []

    @property
    def digest(self) -> str:
        """A hash of the time and the process of all events so far. Equal runs have equal digests."""
        self._hash.update(array("d", self._unhashed).tobytes())
        self._unhashed.clear()
        return self._hash.hexdigest()

    @property
    def trace(self) -> list[str]:
        """The last events: time, process, and what ran."""
        lines: list[str] = []
        now = next((entry for entry in self._recent if isinstance(entry, (int, float))), self.now)
        for entry in self._recent:
            if isinstance(entry, tuple):
                lines.append(f"{now:.9f} {entry[0].name} {_label(entry[1])}")
            elif isinstance(entry, str):
                lines.append(entry)
            else:
                now = entry
        return lines

    def next_number(self) -> int:
        """Return the number of a new process, for the digest."""
        return next(self._numbers)

    # --- processes ---

    def process(self, name: str, *, clock_skew: float = 0.0) -> SimRuntime:
        """Return the process called `name`, and create it on first use. `clock_skew` shifts its wall clock."""
        runtime = self._processes.get(name)
        if runtime is None:
            runtime = self._make(name, clock_skew)
        return runtime

    def knows(self, name: str) -> bool:
        """Return True if a process of this name exists or existed."""
        return name in self._processes

    def crash(self, name: str, *, silent: bool = False) -> None:
        """Crash a process. Its peers get connection resets, or nothing if `silent`, as when a machine is lost."""
        runtime = self._processes[name]
        if runtime.dead:
            return
        runtime.crash()
        self._waiting_for_resume.pop(runtime, None)
        self.network.process_crashed(runtime, silent)

    def restart(self, name: str) -> SimRuntime:
        """Start a process again and return its new runtime. A process that is still alive crashes first."""
        self.crash(name)
        return self._make(name, self._processes[name].clock_skew)

    def pause(self, name: str) -> None:
        """Suspend a process like SIGSTOP."""
        self._processes[name].paused = True

    def resume(self, name: str) -> None:
        """Resume a paused process."""
        runtime = self._processes[name]
        runtime.paused = False
        for callback in self._waiting_for_resume.pop(runtime, []):
            self.enqueue(runtime, callback)

    def _make(self, name: str, clock_skew: float) -> SimRuntime:
        incarnation = self._incarnations[name] = self._incarnations.get(name, -1) + 1
        runtime = self._processes[name] = SimRuntime(self, name, incarnation)
        runtime.clock_skew = clock_skew
        return runtime

    # --- events ---

    def enqueue(self, runtime: SimRuntime, callback: Callable[[], None]) -> None:
        """Run `callback` now, in an order that the seed determines."""
        runtime.ready.append(callback)

    def at(self, when: float, runtime: SimRuntime, callback: Callable[[], None], label: str = "") -> None:
        """Run `callback` at the world's time `when`. `label` has no effect."""
        self._sequence = sequence = self._sequence + 1
        now = self.now
        heapq.heappush(self._events, (when if when > now else now, sequence, runtime, callback))

    def __enter__(self) -> World:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop all processes without calling crash hooks. Can be called repeatedly."""
        for runtime in self._processes.values():
            runtime.end()
        self._events.clear()
        self.queue.clear()
        lines = self.trace
        # Callbacks keep unstarted coroutines alive.
        self._recent.clear()
        self._recent += lines

    def run[T](self, coroutine: Coroutine[Any, Any, T], timeout_s: float = 600.0, *, process: str = "main") -> T:
        """Run the world until `coroutine` has ended. Return its value or raise its error.

        The coroutine runs in `process`. To run code in another process, use `spawn` of that process. Raises
        TimeoutError after `timeout_s` virtual seconds, and SimulationStuck.
        """
        task = self.process(process).task(coroutine, name="main")
        try:
            self._until(task, self.now + timeout_s)
            return task.result()
        except BaseException as error:
            error.add_note(f"simulation seed {self.seed}, virtual second {self.now:.6f}; World({self.seed}) replays it")
            raise
        finally:
            task.close()

    def _until(self, task: LoopTask[Any], until: float) -> None:
        events = self._events
        steps = 0
        while not task.finished:
            steps = self._run_ready(task, steps)
            if task.finished:
                return
            if not events:
                raise SimulationStuck("no event is left, but the run has not ended")
            when = events[0][0]
            if when > until:
                raise TimeoutError(f"the simulation did not end in time; last: {''.join(self.trace[-1:])}")
            if when > self.now:
                steps = 0
                self.now = when
                self._recent.append(when)
                self._unhashed.append(when)
            while events and events[0][0] <= when:
                _, _, runtime, callback = heapq.heappop(events)
                if not runtime.dead:
                    self.queue.append((runtime, callback))

    def _run_ready(self, task: LoopTask[Any], steps: int) -> int:
        """Run callbacks in random order until none is ready or `task` has ended. Return `steps` plus their number."""
        queue, getrandbits = self.queue, self._choose.getrandbits
        while queue and not task.finished:
            count = len(queue)
            # This works like randrange, but is faster.
            if count > 1:
                bits = count.bit_length()
                chosen = getrandbits(bits)
                while chosen >= count:
                    chosen = getrandbits(bits)
                queue[chosen], queue[-1] = queue[-1], queue[chosen]
            step = queue.pop()
            runtime, callback = step
            if runtime.dead:
                continue
            if runtime.paused:
                self._waiting_for_resume.setdefault(runtime, []).append(callback)
                continue
            steps += 1
            if steps > _STEPS_WITHOUT_TIME:
                raise SimulationStuck("a million steps without progress of time; the last one: " + self.trace[-1])
            self._note(step)
            try:
                callback()
            except Exception:
                logger.exception("a callback of process %s raised (seed %s)", runtime.name, self.seed)
        return steps

    def _note(self, step: _Step) -> None:
        self._recent.append(step)
        self._unhashed.append(step[0].number)
        if len(self._unhashed) >= _HASHED_TOGETHER:
            _ = self.digest


def _label(callback: Callable[[], None]) -> str:
    """Return a name for the trace that is the same in every process."""
    called: Any = callback
    if isinstance(called, partial):
        # For a task that runs in its context, the first argument is the task's step.
        step = called.args[0] if called.args else None
        called = step if callable(step) else called.func
    task = getattr(called, "__self__", None)
    return f"task {task.name}" if isinstance(task, LoopTask) else getattr(called, "__qualname__", "?")


def _log_failure(task: LoopTask[Any]) -> None:
    if task.error is not None and not isinstance(task.error, (Cancelled, GeneratorExit)):
        logger.error("background task %s failed", task.name, exc_info=task.error)
