"""Records and sinks without clients: steps, parents, background work, installing and removing sinks."""

import asyncio
import contextvars
import itertools
import threading
from collections.abc import Coroutine
from typing import Any

import pytest

import pytikv
from pytikv.calls.current import on_behalf
from pytikv.errors import Overloaded
from pytikv.observe import telemetry
from pytikv.observe.telemetry import MAX_STEPS, CallRecord, CallStep, Sink, Telemetry, as_step, behind, current_record
from tests.support.recording_sink import RecordingSink


class Clock:
    """A clock that advances with every call."""

    def __init__(self) -> None:
        self._ticks = itertools.count()

    def __call__(self) -> float:
        return float(next(self._ticks))


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def calls(clock: Clock) -> Telemetry:
    return Telemetry(clock, lambda: 1000.0, "tikv://pd:2379")


async def answer(value: Any = None) -> Any:
    return value


async def fail(error: BaseException) -> None:
    raise error


def test_steps_and_their_times(recorder: RecordingSink, calls: Telemetry, clock: Clock) -> None:
    async def call() -> str:
        assert await as_step(clock, "backoff", "tikvRPC", answer(1), detail="busy") == 1
        with pytest.raises(Overloaded):
            await as_step(clock, "rpc", "RawGet", fail(Overloaded("no")), store="s:1")
        return "done"

    assert asyncio.run(calls.run("raw_get", call(), {"keys": 3})) == "done"
    (record,) = recorder.ended
    assert record.steps == [
        CallStep("backoff", "tikvRPC", record.began + 1, record.began + 2, "ok", "", "busy"),
        CallStep("rpc", "RawGet", record.began + 3, record.began + 4, "Overloaded", "s:1", None),
    ]
    assert record.ended == record.began + 5
    assert record.attributes == {"keys": 3}
    assert record.telemetry.target == "tikv://pd:2379"
    record.note(region=7)
    assert record.attributes == {"keys": 3, "region": 7}


def test_a_step_outside_a_call_is_not_wrapped(clock: Clock) -> None:
    coroutine = answer(1)
    assert as_step(clock, "tso", "wait", coroutine) is coroutine
    assert asyncio.run(coroutine) == 1
    assert behind(clock, "cleanup", answer) is answer


def test_more_steps_than_the_limit(recorder: RecordingSink, calls: Telemetry) -> None:
    async def call() -> None:
        record = current_record()
        assert record is not None
        for number in range(MAX_STEPS + 10):
            record.step("rpc", "RawGet", number, number)

    asyncio.run(calls.run("raw_get", call()))
    (record,) = recorder.ended
    assert (len(record.steps), record.steps_dropped, len(recorder.steps)) == (MAX_STEPS, 10, MAX_STEPS + 10)


def test_nested_calls(recorder: RecordingSink, calls: Telemetry) -> None:
    async def inner() -> CallRecord | None:
        return current_record()

    async def outer() -> None:
        here = current_record()
        assert await calls.run("inner", inner()) is not here
        assert current_record() is here

    asyncio.run(calls.run("outer", outer()))
    first, second = recorder.ended
    assert (first.method, first.parent, second.parent) == ("inner", second, None)


class ErrorWithCode(Exception):
    """An error with its own code, which can be any text."""

    code = "stranger-4711"


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (Overloaded("no"), "Overloaded"),
        (ValueError(), "error"),
        (KeyboardInterrupt(), "cancelled"),
        (ErrorWithCode(), "error"),
        (SystemExit("my secret"), "cancelled"),
    ],
)
def test_how_a_call_failed(recorder: RecordingSink, calls: Telemetry, error: BaseException, status: str) -> None:
    coroutine = calls.run("raw_get", fail(error))
    with pytest.raises(type(error)):
        coroutine.send(None)
    (record,) = recorder.ended
    assert (record.status, recorder.errors) == (status, [type(error).__name__])
    assert current_record() is None


def test_a_result_that_reports_a_failure(recorder: RecordingSink, calls: Telemetry) -> None:
    error = Overloaded("no")
    assert asyncio.run(calls.run("raw_batch_put", answer([error]), None, lambda failed: failed[0])) == [error]
    assert (recorder.ended[0].status, recorder.errors) == ("Overloaded", ["Overloaded"])


def test_background_work_is_a_phase_of_its_call(recorder: RecordingSink, calls: Telemetry, clock: Clock) -> None:
    works: list[Any] = []

    async def call() -> None:
        works.append(behind(clock, "secondaries", lambda: as_step(clock, "rpc", "KvCommit", answer())))

    async def later(work: Any) -> None:
        telemetry.forget_record()
        await work()
        assert current_record() is None

    asyncio.run(calls.run("txn_commit", call()))
    asyncio.run(later(works[0]))
    (record,) = recorder.ended
    assert [(step.kind, step.name) for step in record.steps] == [("rpc", "KvCommit"), ("phase", "secondaries")]
    assert record.ended is not None
    assert record.steps[1].began > record.ended


def test_a_call_abandoned_in_another_context(recorder: RecordingSink, calls: Telemetry) -> None:
    class Forever:
        def __await__(self) -> Any:
            yield

    async def wait() -> None:
        await Forever()

    coroutine: Coroutine[Any, Any, None] = calls.run("raw_get", wait())

    def begin() -> None:
        coroutine.send(None)

    thread = threading.Thread(target=begin)
    thread.start()
    thread.join()
    # The garbage collector can close a coroutine in any context.
    coroutine.close()
    assert [(record.method, record.status) for record in recorder.ended] == [("raw_get", "cancelled")]
    assert current_record() is None


def test_a_sink_is_called_only_for_methods_it_defines() -> None:
    class Ends(Sink):
        def on_end(self, record: CallRecord) -> None:
            """Handle only the end of calls."""

    sink = Ends()
    telemetry.install(sink)
    try:
        assert (telemetry._on_begin, telemetry._on_step, telemetry._on_frame) == ((), (), ())
        assert telemetry._on_end == (sink.on_end,)
    finally:
        telemetry.remove(sink)
    telemetry.remove(sink)
    assert telemetry.sinks() == ()


def test_installing_and_removing_sinks_in_many_threads() -> None:
    heard: list[bool] = []
    telemetry.on_change(heard.append)
    try:

        def work() -> None:
            for _ in range(200):
                sink = Sink()
                telemetry.install(sink)
                telemetry.install(sink)
                assert sink in telemetry.sinks()
                telemetry.remove(sink)
                assert sink not in telemetry.sinks()

        workers = [threading.Thread(target=work) for _ in range(4)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
    finally:
        telemetry._listeners.remove(heard.append)
    assert telemetry.sinks() == ()
    assert heard[-1] is False


@pytest.mark.parametrize("wrap", [lambda work: behind(Clock(), "later", work), on_behalf], ids=["record", "context"])
def test_abandoned_background_work_can_be_closed_in_another_context(wrap):
    async def call():
        with pytikv.context(tenant_id="a"):
            return wrap(lambda: asyncio.sleep(0))

    job = asyncio.run(Telemetry(Clock(), Clock()).run("commit", call()))()
    contextvars.Context().run(job.send, None)
    job.close()
    assert job.cr_frame is None
