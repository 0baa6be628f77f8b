"""Ctrl-C at various points of a blocking call: resources are released, and the runtime stays usable."""

import contextlib
import itertools
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pytikv.rt import shared
from pytikv.rt.caller import CallerRuntime, CallLoop
from pytikv.rt.shared import Combiner, SharedFuture, SingleFlight
from tests.support.interrupts import Interrupt, TimeLimit
from tests.support.runtimes import Collector
from tests.support.waiting import until

pytestmark = [
    pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="signals to threads"),
    pytest.mark.skipif(threading.current_thread() is not threading.main_thread(), reason="Ctrl-C is the main thread's"),
]


@pytest.fixture(autouse=True)
def python_handles_ctrl_c() -> Iterator[None]:
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


def asleep() -> bool:
    """Return whether the main thread waits in a system call."""
    ident = threading.main_thread().native_id
    try:
        with open(f"/proc/self/task/{ident}/stat", encoding="ascii") as stat:
            return stat.read().rpartition(")")[2].split()[0] == "S"
    except FileNotFoundError:
        return True


class Interrupter:
    """Sends SIGINT to the main thread each time the next condition becomes true."""

    def __init__(self, *conditions: Callable[[], Any]) -> None:
        self._conditions = conditions
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        main = threading.main_thread().ident
        assert main is not None
        for condition in self._conditions:
            end = time.monotonic() + 20
            while not condition() and time.monotonic() < end:
                time.sleep(0.001)
            signal.pthread_kill(main, signal.SIGINT)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._thread.join()


def current_loop(rt: CallerRuntime) -> CallLoop:
    loop = rt._thread.loop
    assert isinstance(loop, CallLoop)
    return loop


async def nothing() -> str:
    return "goes on"


def test_in_a_direct_receive(caller: CallerRuntime, echo_port: int) -> None:
    collector = Collector(caller)
    seen: list[str] = []
    loops: list[CallLoop] = []

    async def call() -> None:
        await caller.connect("127.0.0.1", echo_port, collector, deadline=caller.now() + 5)
        loops.append(current_loop(caller))
        try:
            await collector.receive(1, 30)
        except caller.Cancelled:
            seen.append("cancelled")
            raise

    with Interrupter(lambda: loops and asleep()), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert seen == ["cancelled"]
    # Bytes may be lost, so the transport is not used again.
    assert len(collector.lost) == 1
    assert caller.run(nothing()) == "goes on"


def test_while_the_awaited_response_is_delivered(caller: CallerRuntime, echo_port: int) -> None:
    """The coroutine has its response and ends, and Ctrl-C is raised nevertheless."""
    collector = Collector(caller)
    answered = caller.create_future()
    deliver = collector.data_received

    def interrupted(data: bytes) -> None:
        deliver(data)
        answered.set_result(data)
        signal.raise_signal(signal.SIGINT)

    collector.data_received = interrupted

    async def call() -> None:
        await caller.connect("127.0.0.1", echo_port, collector, deadline=caller.now() + 5)
        collector.transport.write(b"hello")
        assert await caller.wait(answered, caller.now() + 30) == b"hello"

    with pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert len(collector.lost) == 1
    assert caller.run(nothing()) == "goes on"


def test_in_poll_keeps_the_transports_usable(caller: CallerRuntime, echo_port: int) -> None:
    collectors = [Collector(caller), Collector(caller)]
    seen: list[str] = []
    loops: list[CallLoop] = []

    async def child(collector: Any) -> None:
        await caller.connect("127.0.0.1", echo_port, collector, deadline=caller.now() + 5)
        loops.append(current_loop(caller))
        try:
            await collector.receive(1, 30)
        finally:
            seen.append("cleaned up")

    async def call() -> None:
        await caller.gather(*(child(collector) for collector in collectors))

    with Interrupter(lambda: len(loops) == 2 and loops[0].sleeping and asleep()), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert seen == ["cleaned up"] * 2

    async def again() -> None:
        for collector in collectors:
            assert not collector.lost
            caller.attach(collector.transport)
            collector.transport.write(b"still good")
            assert await collector.receive(10) == b"still good"

    caller.run(again())


def test_in_python_code(caller: CallerRuntime, echo_port: int) -> None:
    collector = Collector(caller)
    spinning = threading.Event()

    async def call() -> None:
        await caller.connect("127.0.0.1", echo_port, collector, deadline=caller.now() + 5)
        await caller.sleep(0)
        end = time.monotonic() + 20
        spinning.set()
        while time.monotonic() < end:
            pass

    with Interrupter(spinning.is_set), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert len(collector.lost) == 1
    assert caller.run(nothing()) == "goes on"


def test_before_the_first_wait(caller: CallerRuntime) -> None:
    spinning = threading.Event()
    ended: list[str] = []

    async def call() -> None:
        caller.at_call_end(lambda: ended.append("ended"))
        end = time.monotonic() + 20
        spinning.set()
        while time.monotonic() < end:
            pass

    with Interrupter(spinning.is_set), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert ended == ["ended"]
    assert caller.run(nothing()) == "goes on"


@pytest.mark.parametrize("kind", [TimeLimit, SystemExit])
def test_exception_of_another_signal_handler(caller: CallerRuntime, kind: type[BaseException]) -> None:
    loops: list[CallLoop] = []
    seen: list[str] = []

    def handle(*_: object) -> None:
        raise kind

    async def call() -> None:
        loops.append(current_loop(caller))
        try:
            await caller.sleep(30)
        except caller.Cancelled:
            await caller.sleep(0)
            seen.append("cleaned up")
            raise

    signal.signal(signal.SIGINT, handle)
    with Interrupter(lambda: loops and loops[0].sleeping and asleep()), pytest.raises(kind):
        caller.run(call())
    assert seen == ["cleaned up"]
    assert caller.run(nothing()) == "goes on"


def test_second_interrupt_ends_the_grace_period(caller: CallerRuntime) -> None:
    cleaning = threading.Event()
    loops: list[CallLoop] = []

    async def call() -> None:
        loops.append(current_loop(caller))
        try:
            await caller.sleep(30)
        finally:
            cleaning.set()
            await caller.sleep(30)

    start = time.monotonic()
    first = lambda: loops and loops[0].sleeping and asleep()  # noqa: E731  # two conditions side by side
    second = lambda: cleaning.is_set() and loops[0].sleeping and asleep()  # noqa: E731
    with Interrupter(first, second), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert time.monotonic() - start < 20
    assert caller.run(nothing()) == "goes on"


def test_grace_period_is_at_most_a_second(caller: CallerRuntime, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pytikv.rt.caller._GRACE_S", 0.05)
    loops: list[CallLoop] = []

    async def stubborn() -> None:
        loops.append(current_loop(caller))
        while True:
            try:
                await caller.sleep(30)
            except caller.Cancelled:
                continue

    with (
        Interrupter(lambda: loops and loops[0].sleeping and asleep()),
        pytest.raises(KeyboardInterrupt),
    ):
        caller.run(stubborn())
    assert caller.run(nothing()) == "goes on"


def test_while_waiting_for_another_thread(caller: CallerRuntime) -> None:
    loops: list[CallLoop] = []

    async def call() -> None:
        loops.append(current_loop(caller))
        await caller.wait(SharedFuture[None](), caller.now() + 30)

    with Interrupter(lambda: loops and loops[0].sleeping and asleep()), pytest.raises(KeyboardInterrupt):
        caller.run(call())
    assert loops[0].outside == 0
    assert caller.run(nothing()) == "goes on"


@pytest.mark.parametrize("kind", ["flight", "batch"])
def test_of_a_leader_lets_a_follower_take_over(caller: CallerRuntime, kind: str) -> None:
    loops: list[CallLoop] = []
    results: list[str] = []
    leading, ours = threading.Event(), threading.main_thread()

    async def work() -> str:
        if threading.current_thread() is ours:
            loops.append(current_loop(caller))
            leading.set()
            await caller.sleep(30)
        return "done by a follower"

    async def flush(items: list[int]) -> list[str]:
        answer = await work()
        return [answer] * len(items)

    flights = SingleFlight(caller)
    combiner: Combiner[int, str] = Combiner(caller, flush)

    def call() -> str:
        if kind == "flight":
            return caller.run(flights.run("key", work, caller.now() + 60))
        return caller.run(combiner.submit(1, caller.now() + 60))

    def follow() -> None:
        assert leading.wait(30)
        results.append(call())

    threads = [threading.Thread(target=follow) for _ in range(5)]
    for thread in threads:
        thread.start()
    with Interrupter(lambda: loops and loops[0].sleeping and asleep()), pytest.raises(KeyboardInterrupt):
        call()
    for thread in threads:
        thread.join(30)
    assert results == ["done by a follower"] * 5
    assert caller.run(nothing()) == "goes on"


def interrupt_a_combiner(caller: CallerRuntime, role: str, interrupt: Interrupt) -> None:
    """Let this thread submit an item together with two others, which must be served long before their deadlines."""
    is_ready, has_left = threading.Event(), threading.Event()
    served: list[str] = []
    threads: list[threading.Thread] = []

    def call(item: str) -> None:
        served.append(caller.run(combiner.submit(item, caller.now() + 60)))

    def start(*items: str) -> None:
        for item in items:
            threads.append(threading.Thread(target=call, args=(item,), daemon=True))
            threads[-1].start()
        until(lambda: combiner.waiting == 2)

    async def flush(items: list[str]) -> list[str]:
        if items == ["first"]:
            start("a", "b")
            is_ready.set()
            until(lambda: combiner.waiting == 3 or has_left.is_set())
        elif items == ["ours"]:
            start("a", "b")
            if role == "failing leader":
                raise KeyError
        return items

    combiner: Combiner[str, str] = Combiner(caller, flush, keeps_time=True)
    first = threading.Thread(target=lambda: caller.run(combiner.submit("first", caller.now() + 60)), daemon=True)
    if role in ("waiter", "successor"):
        first.start()
        assert is_ready.wait(30)
    # The waiter with the most time leads next.
    submit = combiner.submit("ours", caller.now() + (90 if role == "successor" else 30))
    with contextlib.suppress(KeyboardInterrupt, KeyError), contextlib.closing(submit), interrupt:
        assert caller.run(submit) == "ours"
    has_left.set()
    for thread in threads:
        thread.join(10)
    assert sorted(served) == ["a", "b"][: len(threads)]
    if first.ident is not None:
        first.join(10)
    assert caller.run(combiner.submit("later", caller.now() + 10)) == "later"
    assert combiner.waiting == 0


@pytest.mark.parametrize("role", ["first leader", "failing leader", "waiter", "successor"])
def test_at_any_point_of_a_combiner_leaves_no_caller_waiting(caller: CallerRuntime, role: str) -> None:
    for number in itertools.count():
        interrupt = Interrupt(number, KeyboardInterrupt, within=shared.__file__)
        interrupt_a_combiner(caller, role, interrupt)
        if not interrupt.has_come:
            break
    assert number > 5


def interrupt_a_flight(caller: CallerRuntime, fails: bool, interrupt: Interrupt) -> None:
    """Let this thread load a key. A later load of the key must not wait for it."""
    flights = SingleFlight(caller)

    async def load() -> str:
        if fails:
            raise KeyError
        return "loaded"

    run = flights.run("key", load, caller.now() + 30)
    with contextlib.suppress(KeyboardInterrupt, KeyError), contextlib.closing(run), interrupt:
        assert caller.run(run) == "loaded"
    assert caller.run(flights.run("key", nothing, caller.now() + 10)) == "goes on"


@pytest.mark.parametrize("fails", [False, True])
def test_at_any_point_of_a_flight_frees_its_key(caller: CallerRuntime, fails: bool) -> None:
    for number in itertools.count():
        interrupt = Interrupt(number, KeyboardInterrupt, within=shared.__file__)
        interrupt_a_flight(caller, fails, interrupt)
        if not interrupt.has_come:
            break
    assert number > 5
