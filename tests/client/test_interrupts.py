"""The exception of a signal handler reaches a blocking caller wherever it arrives, and harms no later call."""

import ast
import contextlib
import contextvars
import functools
import itertools
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytikv
from pytikv.introspection.frames import is_interrupt
from pytikv.model.patterns import GroupCommit
from pytikv.observe import telemetry
from pytikv.rt import caller, forks, locks
from pytikv.server.storage.latches import Latches
from tests.support.cases import only
from tests.support.every_call import CALLS, Clients, prepare, run_now
from tests.support.interrupts import PACKAGE, Interrupt, TimeLimit, send, send_in_library
from tests.support.rivals import as_rival
from tests.support.waiting import until

pytestmark = [
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.breaks_protocol,
    pytest.mark.breaks_connections,
    pytest.mark.python_version,
]
interrupts_calls = pytest.mark.usefixtures("leftovers_of_interrupts")


class HardTimeLimit(BaseException):
    """Like the time limit of Dramatiq, which another thread sends."""


KINDS = [TimeLimit, TimeoutError, KeyboardInterrupt]
SENT_KINDS = [HardTimeLimit, TimeLimit]


class Busy(telemetry.Sink):
    """A sink that spends its time in the library's code, where interrupts arrive."""

    def on_begin(self, record):
        telemetry.sinks()

    on_end = on_begin

    def on_step(self, record, step):
        telemetry.sinks()


@pytest.fixture(params=["embedded", "served v2", "observed"])
def clients(request, new_place):
    place = new_place("served v2" if request.param == "observed" else request.param)
    with place.connect_raw() as kv, place.connect() as db:
        run_now(prepare(made := Clients(kv, db)))
        sink = Busy()
        if request.param == "observed":
            telemetry.install(sink)
        yield made
        telemetry.remove(sink)


def settings():
    found = {variable.name: value for variable, value in contextvars.copy_context().items() if value is not None}
    # This variable stays set by design: a block in it stops counting when its transaction ends or is dropped.
    found.pop("pytikv_block", None)
    return found


def problems_of(clients, use, kinds, first, step, monkeypatch, is_sent, reconnects):
    """Interrupt `use` at every `step`th point. Return what went wrong, and where."""
    problems, in_destructors = set(), []
    # Python itself drops the exceptions of destructors.
    monkeypatch.setattr(sys, "unraisablehook", lambda failure: in_destructors.append(failure.exc_type))
    before = settings()
    for count, number in enumerate(range(first, 10**6, step)):
        kind, raised = kinds[count % len(kinds)], None
        if reconnects:
            clients.kv.get(b"a")
        in_destructors.clear()
        try:
            with Interrupt(number, kind, within=PACKAGE, is_sent=is_sent) as interrupt:
                run_now(use(clients))
        except BaseException as error:
            if not interrupt.has_come:
                raise
            raised = type(error)
        if not interrupt.has_come:
            return problems
        if raised is not kind and kind not in in_destructors:
            problems.add(f"{kind.__name__} became {raised} at {interrupt.place}")
        if settings() != before:
            problems.add(f"{settings()} is left at {interrupt.place}")
            before = settings()
        if clients.kv._core._connection.turns._queues:
            problems.add(f"a turn is left at {interrupt.place}")
            clients.kv._core._connection.turns._queues.clear()
    raise AssertionError("the call does not end")


def check(clients, names, kinds, step, monkeypatch, *, is_sent=False, reconnects=False):
    """An interrupt may cost the connection, so most points lie in the next call's attempt to connect.

    With `reconnects`, another call does that first, and only the points of the call itself are left.
    """
    monkeypatch.setattr(caller, "_GRACE_S", 0.01)
    problems = set()
    for first, name in enumerate(names):
        run_now(CALLS[name](clients))
        problems |= problems_of(clients, CALLS[name], kinds, first % step, step, monkeypatch, is_sent, reconnects)
    if problems:
        pytest.fail("\n".join(sorted(problems)), pytrace=False)


@pytest.mark.long
@interrupts_calls
@pytest.mark.parametrize("clients", ["served v2"], indirect=True)
@pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part")
def test_at_every_point_of_a_get(clients, monkeypatch):
    check(clients, ["RawClient.get"], [TimeoutError], 1, monkeypatch)


@interrupts_calls
@pytest.mark.parametrize("kind", KINDS)
def test_all_coroutines_end_with_their_call_wherever_it_is_interrupted(kind, monkeypatch):
    monkeypatch.setattr(caller, "_GRACE_S", 0.01)

    async def wait(running, name, seconds):
        try:
            running.add(name)
            await rt.sleep(seconds)
            if name == "root":
                await rt.gather(wait(running, "quick", 0), wait(running, "slow", 0.001))
        finally:
            running.discard(name)

    with contextlib.closing(caller.CallerRuntime()) as rt:
        for number in itertools.count():
            running = set()
            with contextlib.suppress(kind), Interrupt(number, kind, within=PACKAGE) as interrupt:
                rt.run(wait(running, "root", 0))
            assert not running, interrupt.place
            if not interrupt.has_come:
                break


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}, {"pipelined": True, "isolation": "SI"}])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_no_code_runs_when_an_ended_transaction_is_dropped(new_place, options, end):
    """Python would drop an exception that arrives in a destructor."""
    with new_place().connect() as db:
        txn = db.begin(**options)
        txn.put(b"k", b"v")
        getattr(txn, end)()
        with Interrupt(0, TimeLimit, within=PACKAGE) as interrupt:
            del txn
        assert not interrupt.has_come, interrupt.place


@interrupts_calls
@pytest.mark.parametrize("clients", ["embedded", pytest.param("served v2", marks=pytest.mark.long)], indirect=True)
@pytest.mark.timeout(900)
@pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part")
def test_at_every_point_of_an_increment(clients, monkeypatch):
    is_served = not clients.kv.url.startswith("embedded:")
    check(clients, ["RawClient.increment", "RawClient.increment refused"], KINDS, 1, monkeypatch, reconnects=is_served)


@interrupts_calls
@pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part")
@pytest.mark.parametrize(
    "name", ["RawClient.get", pytest.param("TransactionClient.current_timestamp", marks=pytest.mark.long)]
)
def test_no_slot_of_a_bulkhead_is_lost(name, new_place, monkeypatch):
    place, one = new_place("served v2"), pytikv.BulkheadPolicy(max_in_flight=1, max_queue_s=20)
    with place.connect_raw(bulkhead=one) as kv, place.connect(bulkhead=one) as db:
        check(Clients(kv, db), [name], [RuntimeError], 1, monkeypatch)


@pytest.mark.long
@interrupts_calls
@pytest.mark.own_server("it is about the embedded store")
def test_a_refused_command_of_the_embedded_store_keeps_no_latch(new_place, monkeypatch):
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    with new_place().connect() as db:
        for number in itertools.count():
            key = b"%d" % number
            db.run(lambda txn, key=key: txn.put(key, b"old"))
            interrupt = Interrupt(number, TimeLimit, within=os.path.join(PACKAGE, "server"))
            with db.begin(pessimistic=True) as txn, contextlib.suppress(TimeLimit, pytikv.KeyExists), interrupt:
                txn.insert(key, b"new")
            db.run(lambda txn, key=key: txn.delete(key), attempts=1)
            if not interrupt.has_come:
                break


@interrupts_calls
@pytest.mark.own_server("it is about the embedded store")
@pytest.mark.parametrize(
    ("kind", "path"), [(TimeLimit, "server/storage/lock_waiting.py"), (TimeoutError, "rt/tasks.py")]
)
def test_at_every_point_of_a_lock_wait_that_expires(new_place, kind, path):
    with new_place().connect() as db:
        for number in itertools.count():
            keys = [b"%d" % number]
            with db.begin(pessimistic=True) as holder, as_rival(), db.begin(pessimistic=True) as txn:
                holder.lock_keys(keys)
                interrupt = Interrupt(number, kind, within=str(Path(PACKAGE, path)))
                with pytest.raises((kind, pytikv.LockTimeout)) as caught, interrupt:
                    txn.lock_keys(keys, wait=0.01)
                txn.rollback()
            if not interrupt.has_come:
                break
            assert caught.type is kind, interrupt.place


@interrupts_calls
@pytest.mark.own_server("it is about the embedded store")
@only("clients", "embedded")
def test_at_every_point_of_a_batch_put(clients, monkeypatch):
    check(clients, ["RawClient.batch_put"], KINDS, 1, monkeypatch)


@pytest.mark.long
@interrupts_calls
@pytest.mark.own_server("repeats the commit dozens of times, and the store plays no part")
@pytest.mark.parametrize("path", ["client/txn/writes/committer.py", "client/txn/backend/background.py"])
def test_an_interrupted_pipelined_commit_has_a_true_outcome(new_place, path):
    with new_place("served v2").connect() as db:
        for number in itertools.count():
            pairs = {b"a%d" % number: b"v", b"b%d" % number: b"v"}
            txn = db.begin(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1)
            txn.batch_put(pairs)
            with contextlib.suppress(TimeLimit), Interrupt(number, TimeLimit, str(Path(PACKAGE, path))) as interrupt:
                txn.commit()
            allowed = {"APPLIED": [pairs], "NOT_APPLIED": [{}], "UNDETERMINED": [pairs, {}]}[txn.outcome.name]
            assert db.snapshot().batch_get(list(pairs)) in allowed, interrupt.place
            if not interrupt.has_come:
                break
        assert number > 0


def held_locks():
    found = [*forks.owners_with(locks._free), *(one.lock for one in outer_mutexes())]
    return [lock for lock in found if lock._is_owned()]


def outer_mutexes():
    return [owner for reference in forks._first.copy() if isinstance(owner := reference(), locks.OuterMutex)]


async def run_in_group(clients):
    GroupCommit(clients.db).run(lambda txn: txn.put(b"a", b"1"))


@interrupts_calls
@pytest.mark.own_server("repeats each call dozens of times, and the store plays no part")
@pytest.mark.parametrize(
    "names", [["RawClient.increment", "TransactionClient.run"], pytest.param(list(CALLS), marks=pytest.mark.long)]
)
def test_an_interrupt_right_after_an_acquisition_leaves_no_lock_held(clients, names, monkeypatch):
    monkeypatch.setattr(caller, "_GRACE_S", 0.01)
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    for use in [run_in_group, *(CALLS[name] for name in names)]:
        # The first acquisitions are those outside of the runtime, and a long call repeats the later ones.
        for number in range(25):
            interrupt = Interrupt(number, KeyboardInterrupt, within=PACKAGE, at_locks=True)
            with contextlib.suppress(KeyboardInterrupt), interrupt:
                run_now(use(clients))
            assert not held_locks(), interrupt.place
            if not interrupt.has_come:
                break


def test_an_interrupted_call_leaves_the_outer_mutex_around_it_alone():
    async def interrupted():
        raise KeyboardInterrupt

    outer = locks.OuterMutex()
    with contextlib.closing(caller.CallerRuntime()) as rt, outer:
        with pytest.raises(KeyboardInterrupt):
            rt.run(interrupted())
        assert len(held_locks()) == 1
    assert not held_locks()


def test_a_thread_gets_its_latch_although_an_interrupt_kept_it_from_being_woken():
    def interrupted():
        raise TimeLimit

    latches = Latches()
    first = latches.take([b"k"])
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(latches.take, [b"k"])
        until(lambda: b"k" in latches._queues and latches._queues[b"k"][0].callback)
        latches._queues[b"k"][0].callback = interrupted
        with pytest.raises(TimeLimit):
            first.release()
        second.result().release()


@interrupts_calls
@pytest.mark.parametrize("kind", [RuntimeError, OSError])
@pytest.mark.own_server("it is about the embedded store")
def test_a_store_on_disk_does_not_take_it_for_a_failure_of_the_disk(kind, tmp_path, monkeypatch):
    """RocksDB's errors have built-in classes too, and a failed write makes the store read-only."""
    with pytikv.RawClient.connect(f"embedded://{tmp_path}/store") as kv:
        check(Clients(kv, None), ["RawClient.put", "RawClient.get"], [kind], 1, monkeypatch)


@interrupts_calls
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part")
def test_in_every_call(clients, monkeypatch):
    # The `with` statement of that deadline is the user's code, which no library can protect.
    names = [name for name in CALLS if not name.endswith("too late")]
    check(clients, names, KINDS, 389, monkeypatch)
    check(clients, names, SENT_KINDS, 769, monkeypatch, is_sent=True)


@interrupts_calls
@pytest.mark.parametrize(
    ("clients", "name", "reconnects"),
    [
        ("embedded", "RawClient.increment", False),
        ("served v2", "RawClient.get", False),
        pytest.param("served v2", "RawClient.increment", True, marks=pytest.mark.long),
    ],
    indirect=["clients"],
)
@pytest.mark.timeout(900)
@pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part")
def test_an_exception_from_another_thread_at_every_point(clients, name, reconnects, monkeypatch):
    check(clients, [name], SENT_KINDS, 1, monkeypatch, is_sent=True, reconnects=reconnects)


@pytest.mark.parametrize("kind", [RuntimeError, TimeoutError, HardTimeLimit])
def test_no_exception_leaves_a_setting_in_the_thread(kind):
    async def fail_inside():
        pytikv.deadline(1).__enter__()
        raise kind("from anywhere")

    before = settings()
    with contextlib.closing(caller.CallerRuntime()) as rt, pytest.raises(kind):
        rt.run(fail_inside())
    assert settings() == before


@pytest.mark.parametrize(
    ("arrive", "kind", "expected"),
    [
        (send_in_library, TimeLimit, True),
        (send_in_library, HardTimeLimit, True),
        (send_in_library, TimeoutError, False),
        (send, TimeLimit, False),
        (send, HardTimeLimit, True),
    ],
)
def test_a_sent_exception_is_known_by_its_class_and_its_place(arrive, kind, expected):
    with pytest.raises(kind) as caught:
        arrive(kind)
    assert is_interrupt(caught.value) is expected


# --- real signals -----------------------------------------------------------------------------------------------------


def plain(number, frame):
    raise TimeoutError


def without_arguments(number, frame):
    del number, frame
    raise TimeoutError


def walks_the_stack(number, frame):
    while frame is not None:
        frame = frame.f_back
    raise TimeoutError


class Limit:
    def __call__(self, *arguments):
        self.fail()

    def fail(self):
        raise TimeoutError


HANDLERS = {
    "plain": plain,
    "without arguments": without_arguments,
    "walks the stack": walks_the_stack,
    "partial": functools.partial(walks_the_stack),
    "object": Limit(),
}


@pytest.fixture(params=HANDLERS)
def handler(request):
    before = signal.signal(signal.SIGUSR1, HANDLERS[request.param])
    yield
    signal.signal(signal.SIGUSR1, before)


def test_a_handler_is_told_from_other_code(handler):
    for cause, expected in [(lambda: signal.raise_signal(signal.SIGUSR1), True), (Limit().fail, False)]:
        with pytest.raises(TimeoutError) as caught:
            cause()
        assert is_interrupt(caught.value) is expected


@only("handler", "plain")
@interrupts_calls
@pytest.mark.own_server("it stops the loop of the server")
def test_a_timeout_error_while_a_call_waits_for_its_response(handler, new_place):
    """It is an OSError too, like those of a broken connection."""
    place, received = new_place("served v2"), threading.Event()
    with place.connect_raw() as kv:
        kv.get(b"k")
        place.server._loop.call_soon_threadsafe(received.wait, 30)
        main = threading.main_thread().ident

        def interrupt():
            until(lambda: sys._current_frames()[main].f_code.co_name == "take")
            signal.pthread_kill(main, signal.SIGUSR1)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            with pytest.raises(TimeoutError) as caught:
                kv.get(b"k")
        received.set()
        assert type(caught.value) is TimeoutError
        assert kv.get(b"k") is None


@interrupts_calls
@pytest.mark.parametrize("exits", [True, False])
@pytest.mark.parametrize("where", ["embedded", "served v2"])
@pytest.mark.own_server("repeats the call dozens of times, and the store plays no part")
def test_a_handler_closes_the_client_during_a_call(new_place, monkeypatch, where, exits):
    monkeypatch.setattr("pytikv.client.blocking_base._HANDLER_WAIT_S", 0.01)

    def handle():
        kv.close()
        if exits:
            sys.exit()

    def profile(frame, event, argument):
        if event == "call" and PACKAGE in frame.f_code.co_filename and next(count) == number:
            sys.setprofile(None)
            handle()

    place = new_place(where)
    for number in itertools.count(0, 3):
        count, raised = itertools.count(), None
        with place.connect_raw() as kv:
            kv.put(b"k", b"v")
            try:
                sys.setprofile(profile)
                kv.put(b"k", b"v")
            except (SystemExit, pytikv.ClientClosed, pytikv.StorageError, pytikv.ConnectionFailed) as error:
                raised = type(error)
            finally:
                sys.setprofile(None)
            if next(count) <= number:
                break
            assert raised is SystemExit or not exits
            until(lambda kv=kv: "closed" in repr(kv))
    assert number > 3


# --- the rule, read from the source -----------------------------------------------------------------------------------

CALLERS_CODE = "backup client embedded model rt wire server/services server/storage"
ONLY_ON_ASYNCIO = {"rt/fault_proxy.py", "wire/server.py", "server/services/forwarding.py"}


def swallows_timeouts(node):
    """Return whether `node` catches a TimeoutError without asking where it came from."""
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suppress"):
        return "TimeoutError" in map(ast.unparse, node.args)
    if not isinstance(node, ast.ExceptHandler) or node.type is None or "TimeoutError" not in ast.unparse(node.type):
        return False
    return ast.unparse(node.body[-1]) != "raise" and "_interrupt(" not in ast.unparse(node)


@pytest.mark.long
def test_no_code_in_a_callers_thread_takes_an_interrupt_for_its_own_timeout():
    """The tests above reach only some of these places, because most need a real timeout."""
    paths = [path for folder in CALLERS_CODE.split() for path in Path(PACKAGE, folder).rglob("*.py")]
    places = [
        f"{name}:{node.lineno}"
        for path in paths
        if (name := path.relative_to(PACKAGE).as_posix()) not in ONLY_ON_ASYNCIO
        and "TimeoutError" in (text := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(text))
        if swallows_timeouts(node)
    ]
    assert not places
