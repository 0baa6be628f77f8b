"""The blocking runtime: calls, leases, the housekeeper, many threads, fork."""

import asyncio
import contextlib
import errno
import gc
import os
import subprocess
import sys
import threading
import time
import warnings
import weakref
from typing import Any

import pytest

from pytikv.errors import ClientClosed, InvalidArgument
from pytikv.rt import housekeeper, polling
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.shared import SharedFuture
from tests.support.runtimes import Collector, Echo, serving
from tests.support.waiting import until
from tests.support.windows import posix_only


async def returns(value: Any) -> Any:
    return value


# --- calls ------------------------------------------------------------------------------------------------------------


def test_call_that_never_waits(caller: CallerRuntime) -> None:
    assert caller.run(returns(3)) == 3
    assert caller.run(returns(4)) == 4


def test_nested_call_is_an_error(caller: CallerRuntime) -> None:
    async def outer() -> str:
        inner = returns(1)
        with pytest.raises(InvalidArgument, match="inside another"):
            caller.run(inner)
        # The coroutine is closed, so there is no warning that it was never awaited.
        assert inner.cr_frame is None
        return "went on"

    assert caller.run(outer()) == "went on"
    assert caller.run(returns(5)) == 5


@pytest.mark.parametrize("waits", [False, True])
def test_tracebacks_of_our_errors_leave_out_the_library(caller: CallerRuntime, waits: bool) -> None:
    async def inner() -> None:
        if waits:
            await caller.sleep(0.001)
        try:
            raise OSError("cause")
        except OSError as error:
            raise InvalidArgument("wrong") from error

    async def call() -> None:
        await inner()

    with pytest.raises(InvalidArgument, match="wrong") as caught:
        caller.run(call())
    assert [entry.name for entry in caught.traceback] == [
        "test_tracebacks_of_our_errors_leave_out_the_library",
        "run",
    ]
    assert isinstance(caught.value.__cause__, OSError)


def test_nested_call_of_another_runtime(caller: CallerRuntime) -> None:
    async def outer() -> int:
        with contextlib.closing(CallerRuntime()) as other:
            return other.run(returns(1)) + 1

    assert caller.run(outer()) == 2


def test_beside_a_running_asyncio_loop(caller: CallerRuntime, echo_port: int) -> None:
    async def main() -> bytes:
        return echo_once(caller, echo_port, b"hello")

    assert asyncio.run(main()) == b"hello"


def test_use_after_close() -> None:
    rt = CallerRuntime()
    rt.close()
    rt.close()
    for use in (lambda: rt.run(returns(1)), lambda: rt.spawn(returns(1), name="x")):
        with pytest.raises(ClientClosed, match="closed"):
            use()


def test_running_call_survives_close(echo_port: int) -> None:
    rt = CallerRuntime()
    collector = Collector(rt)

    async def call() -> bytes:
        await rt.connect("127.0.0.1", echo_port, collector, deadline=rt.now() + 5)
        closer = threading.Thread(target=rt.close)
        closer.start()
        closer.join()
        await rt.sleep(0.001)
        collector.transport.write(b"still")
        return bytes(await collector.receive(5))

    assert rt.run(call()) == b"still"
    assert len(collector.lost) == 1  # closed at the end of the call


def test_wait_that_cannot_end_is_an_error(caller: CallerRuntime) -> None:
    async def waits() -> None:
        await caller.wait(caller.create_future(), None)

    with pytest.raises(RuntimeError, match="deadlock"):
        caller.run(waits())
    assert caller.run(returns(1)) == 1


def test_foreign_awaitable_is_an_error(caller: CallerRuntime) -> None:
    async def waits() -> None:
        await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="cannot await"):
        caller.run(waits())


def test_call_end_callbacks(caller: CallerRuntime, caplog: pytest.LogCaptureFixture) -> None:
    seen: list[str] = []

    async def call() -> None:
        caller.at_call_end(lambda: seen.append("first registered"))
        caller.at_call_end(lambda: 1 / 0)
        caller.at_call_end(lambda: seen.append("last registered"))
        scope = caller.call_scope()
        assert scope == {}
        scope["a"] = 1
        raise ValueError("in the call")

    with pytest.raises(ValueError, match="in the call"):
        caller.run(call())
    assert seen == ["last registered", "first registered"]
    assert "ZeroDivisionError" in caplog.text

    async def next_call() -> None:
        assert caller.call_scope() == {}

    caller.run(next_call())


def test_outside_of_calls(caller: CallerRuntime) -> None:
    with pytest.raises(RuntimeError, match="inside"):
        caller.call_soon(lambda: None)


def test_listening_is_an_error(caller: CallerRuntime) -> None:
    with pytest.raises(NotImplementedError):
        caller.run(caller.listen("127.0.0.1", 0, object))  # type: ignore[arg-type]  # never called


# --- leases -----------------------------------------------------------------------------------------------------------


def echo_once(rt: CallerRuntime, port: int, text: bytes) -> bytes:
    async def call() -> bytes:
        collector = Collector(rt)
        transport = await rt.connect("127.0.0.1", port, collector, deadline=rt.now() + 5)
        transport.write(text)
        answer = await collector.receive(len(text))
        transport.close()
        return bytes(answer)

    return bytes(rt.run(call()))


def connected(rt: CallerRuntime, port: int) -> Any:
    """Connect in a separate call. Afterwards the transport is free."""
    collector = Collector(rt)

    async def call() -> None:
        await rt.connect("127.0.0.1", port, collector, deadline=rt.now() + 5)

    rt.run(call())
    return collector


async def echo(rt: CallerRuntime, collector: Any, text: bytes) -> None:
    rt.attach(collector.transport)
    collector.transport.write(text)
    assert await collector.receive(len(text)) == text
    rt.detach(collector.transport)


def test_transport_moves_between_calls_and_threads(caller: CallerRuntime, echo_port: int) -> None:
    collector = connected(caller, echo_port)
    assert collector.transport.owner is None
    caller.run(echo(caller, collector, b"here"))
    thread = threading.Thread(target=lambda: caller.run(echo(caller, collector, b"there")))
    thread.start()
    thread.join()
    caller.run(echo(caller, collector, b"here again"))


def test_leased_transport_cannot_be_leased_again(caller: CallerRuntime, echo_port: int) -> None:
    collector = connected(caller, echo_port)
    seen: list[str] = []

    async def other() -> None:
        with pytest.raises(RuntimeError, match="in use by another call"):
            caller.attach(collector.transport)
        # This has no effect, because the transport has another owner.
        caller.detach(collector.transport)
        seen.append("refused")

    async def call() -> None:
        caller.attach(collector.transport)
        caller.attach(collector.transport)
        thread = threading.Thread(target=lambda: caller.run(other()))
        thread.start()
        thread.join()
        await echo(caller, collector, b"mine")

    caller.run(call())
    assert seen == ["refused"]


def test_failed_call_releases_its_transports(caller: CallerRuntime, echo_port: int) -> None:
    collector = connected(caller, echo_port)

    async def call() -> None:
        caller.attach(collector.transport)
        raise ValueError

    with pytest.raises(ValueError):  # noqa: PT011  # made three lines above
        caller.run(call())
    caller.run(echo(caller, collector, b"again"))


def test_end_of_an_idle_connection_is_noticed_before_its_use(caller: CallerRuntime) -> None:
    with serving(Echo) as port:
        collector = connected(caller, port)
    # The transport is now idle for long enough to be checked, but not to be parked.
    collector.transport.idle_since -= 0.5

    async def call() -> None:
        caller.attach(collector.transport)
        assert len(collector.lost) == 1

    caller.run(call())


# --- the housekeeper --------------------------------------------------------------------------------------------------


class PingServer:
    """Sends `ping` to every connection after one of them sent `all`, and counts the responses."""

    def __init__(self) -> None:
        self.transports: list[Any] = []
        self.pongs = 0

    def protocol(self) -> Any:
        return PingServerSide(self)


class PingServerSide:
    def __init__(self, server: PingServer) -> None:
        self._server = server

    def connection_made(self, transport: Any) -> None:
        self._server.transports.append(transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        if data == b"all":
            for transport in self._server.transports:
                if transport is not self._transport:
                    transport.write(b"ping")
        elif data == b"pong":
            self._server.pongs += 1
        else:
            self._transport.write(data)

    def connection_lost(self, error: BaseException | None) -> None:
        self._server.transports.remove(self._transport)

    def writable(self) -> None:
        pass


class PingClientSide:
    def __init__(self) -> None:
        self.threads: list[str] = []
        self.lost = 0

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        assert data == b"ping"
        self.threads.append(threading.current_thread().name)
        self.transport.write(b"pong")

    def connection_lost(self, error: BaseException | None) -> None:
        self.lost += 1

    def writable(self) -> None:
        pass


def test_idle_connection_responds_and_its_end_is_noticed(
    caller: CallerRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(housekeeper, "PARK_AFTER_S", 0.01)
    server, client = PingServer(), PingClientSide()

    async def connect() -> None:
        await caller.connect("127.0.0.1", port, client, deadline=caller.now() + 5)

    with serving(server.protocol) as port:
        caller.run(connect())
        until(lambda: client.transport.owner is not None)
        with contextlib.closing(CallerRuntime()) as other:
            trigger = connected(other, port)

            async def tell() -> None:
                other.attach(trigger.transport)
                trigger.transport.write(b"all")
                trigger.transport.close()

            other.run(tell())
        until(lambda: server.pongs == 1)
        assert client.threads == ["pytikv-housekeeper"]
    until(lambda: client.lost == 1)
    assert client.transport not in caller._housekeeper.loop.attached


def test_idle_client_uses_no_cpu(caller: CallerRuntime, echo_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(housekeeper, "PARK_AFTER_S", 0.01)
    collector = connected(caller, echo_port)
    keeper = caller._housekeeper
    until(lambda: collector.transport in keeper.loop.parked and keeper.loop.sleeping)
    # Without a timer, the housekeeper sleeps without a timeout.
    assert keeper.loop.next_timer() is None
    assert not keeper.idle
    caller.run(echo(caller, collector, b"taken back"))
    assert collector.transport not in keeper.loop.parked


def test_free_transport_can_always_be_leased(
    caller: CallerRuntime, echo_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the housekeeper waits for its lock, a lease must find the transport idle or parked."""
    monkeypatch.setattr(housekeeper, "PARK_AFTER_S", 0.0)
    keeper = caller._housekeeper
    lock = keeper.loop.lock
    collector = Collector(caller)
    nowhere: list[str] = []

    class Watched:
        def __enter__(self) -> None:
            transport = getattr(collector, "transport", None)
            is_free = transport is not None and transport.owner is None
            is_found = transport in keeper.idle or transport in keeper.loop.parked
            if is_free and not is_found and threading.current_thread() is keeper._thread:
                nowhere.append("nowhere")
            lock.acquire()

        def __exit__(self, *_: object) -> None:
            lock.release()

    keeper.loop.lock = Watched()  # type: ignore[assignment]  # stands in for it
    caller.run(caller.connect("127.0.0.1", echo_port, collector, deadline=caller.now() + 5))
    for _ in range(5):
        until(lambda: collector.transport in keeper.loop.parked)
        caller.run(echo(caller, collector, b"taken"))
    assert nowhere == []


def test_parking_and_leasing_race(echo_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(housekeeper, "PARK_AFTER_S", 0.0)
    rounds, failures = 150, []
    with contextlib.closing(CallerRuntime()) as rt:

        def work() -> None:
            collector = connected(rt, echo_port)
            try:
                for number in range(rounds):
                    rt.run(echo(rt, collector, b"%d" % number))
                    if number % 10 == 0:
                        time.sleep(0)
            except BaseException as error:
                failures.append(error)

        threads = [threading.Thread(target=work) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
    assert failures == []


def test_background_task_leases_and_releases(caller: CallerRuntime, echo_port: int) -> None:
    collector = connected(caller, echo_port)
    done = SharedFuture[str]()

    async def background() -> None:
        scope = caller.call_scope()
        assert scope is not None
        caller.at_call_end(lambda: done.set_result(threading.current_thread().name))
        caller.attach(collector.transport)
        collector.transport.write(b"background")
        assert await collector.receive(10) == b"background"

    async def call() -> str:
        task = caller.spawn(background(), name="background")
        name = await caller.wait(done, caller.now() + 5)
        until(task.done)
        return name

    assert caller.run(call()) == "pytikv-housekeeper"
    until(lambda: collector.transport.owner is None)
    caller.run(echo(caller, collector, b"mine again"))


def wait_for_another_thread(caller: CallerRuntime) -> None:
    done = SharedFuture[None]()

    async def background() -> None:
        done.set_result(None)

    async def call() -> None:
        caller.spawn(background(), name="background")
        await caller.wait(done, caller.now() + 10)

    caller.run(call())


def test_calls_wait_for_other_threads_although_too_many_files_are_open(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(polling, "Waker", refuse)
    with contextlib.closing(CallerRuntime()) as caller:
        wait_for_another_thread(caller)
        monkeypatch.undo()
        wait_for_another_thread(caller)


@posix_only("Windows has no /dev/fd")
def test_ended_threads_keep_no_descriptors() -> None:
    """Programs with many threads or greenlets may disable the garbage collector, or have it run rarely."""
    gc.collect()
    gc.disable()
    try:
        before = len(os.listdir("/dev/fd"))
        caller = CallerRuntime()
        for _ in range(20):
            thread = threading.Thread(target=wait_for_another_thread, args=(caller,))
            thread.start()
            thread.join()
        assert len(os.listdir("/dev/fd")) <= before + 2  # one for the housekeeper, one for the calls
        caller.close()
        assert len(os.listdir("/dev/fd")) <= before
    finally:
        gc.enable()


def test_close_cancels_background_tasks(caplog: pytest.LogCaptureFixture) -> None:
    rt = CallerRuntime()
    seen: list[str] = []
    began = threading.Event()

    async def background() -> None:
        began.set()
        try:
            await rt.sleep(1000)
        finally:
            await rt.sleep(0.001)
            seen.append("cleaned up")

    task = rt.spawn(background(), name="background")
    assert began.wait(10)
    rt.close()
    assert seen == ["cleaned up"]
    assert caplog.text == ""
    assert task.done()
    assert not any(thread.name == "pytikv-housekeeper" for thread in threading.enumerate())


def test_unclosed_runtime_ends_with_its_last_reference(echo_port: int) -> None:
    rt = CallerRuntime()
    echo_once(rt, echo_port, b"x")
    collector = connected(rt, echo_port)
    thread = rt._housekeeper._thread
    assert thread is not None
    gone = weakref.ref(rt)
    collector.rt = None
    del rt
    gc.collect()
    assert gone() is None
    thread.join(10)
    assert not thread.is_alive()
    assert len(collector.lost) == 1


# --- threads ----------------------------------------------------------------------------------------------------------


def test_many_threads(caller: CallerRuntime, echo_port: int) -> None:
    answers: list[bytes] = []

    def work(number: int) -> None:
        collector = connected(caller, echo_port)
        for _ in range(10):
            caller.run(echo(caller, collector, b"%04d" % number))
        answers.append(b"%04d" % number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(32)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(answers) == [b"%04d" % number for number in range(32)]


# --- fork and exit ----------------------------------------------------------------------------------------------------


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_forked_child_gets_an_error_and_the_parent_continues(caller: CallerRuntime, echo_port: int) -> None:
    collector = connected(caller, echo_port)
    with warnings.catch_warnings():
        # Python warns about a fork with threads.
        warnings.simplefilter("ignore", DeprecationWarning)
        pid = os.fork()
    # The child never returns to pytest.
    if pid == 0:
        code = 1
        try:
            for use in (lambda: caller.run(returns(1)), lambda: caller.spawn(returns(1), name="x")):
                try:
                    use()
                except ClientClosed as error:
                    code = 0 if "forked" in str(error) else 2
                else:
                    code = 3
                    break
            caller.close()
            caller.close()
            with contextlib.closing(CallerRuntime()) as own:
                if echo_once(own, echo_port, b"child") != b"child":
                    code = 4
        except BaseException:
            code = 5
        finally:
            os._exit(code)
    _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    caller.run(echo(caller, collector, b"parent"))


def test_interpreter_exits_cleanly_without_close(echo_port: int) -> None:
    program = f"""
import time
from pytikv.rt.caller import CallerRuntime
rt = CallerRuntime()
class Protocol:
    def connection_made(self, transport): self.transport = transport
    def data_received(self, data): self.future.set_result(data)
    def connection_lost(self, error): print("lost", error)
    def writable(self): pass
async def call():
    protocol = Protocol()
    protocol.future = rt.create_future()
    transport = await rt.connect("127.0.0.1", {echo_port}, protocol, deadline=rt.now() + 5)
    transport.write(b"hello")
    print((await rt.wait(protocol.future, rt.now() + 5)).decode())
async def background():
    await rt.sleep(1000)
rt.spawn(background(), name="background")
rt.run(call())
"""
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.stderr == ""
    assert done.stdout.split("\n")[:2] == ["hello", "lost None"]
    assert done.returncode == 0


def test_long_waits_are_split(caller: CallerRuntime, echo_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel's timeout is shorter than the wait: the loop checks its clock and waits again."""
    monkeypatch.setattr("pytikv.rt.sockets._SLICE_S", 0.03)
    collector = connected(caller, echo_port)

    async def call() -> None:
        caller.attach(collector.transport)
        start = caller.now()
        with pytest.raises(TimeoutError):
            await collector.receive(1, 0.12)
        assert caller.now() - start >= 0.12
        collector.transport.write(b"x")
        assert await collector.receive(1) == b"x"

    caller.run(call())
