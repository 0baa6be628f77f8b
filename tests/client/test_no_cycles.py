"""No call leaves a reference cycle: its pages and values are freed at once, whatever the collector's settings are."""

import asyncio
import contextlib
import gc
import logging
import socket

import pytest

import pytikv
from pytikv.client.txn.writes import heartbeat
from pytikv.observe import telemetry
from pytikv.rt.aio import AioRuntime
from pytikv.testing import ServerProcess
from pytikv.wire.channel import ClientChannel
from pytikv.wire.client_connection import ClientConnection
from pytikv.wire.errors import ConnectFailed, ConnectionLost, RpcError, Status
from tests.support.every_call import CALLS, LEFT_OUT, Clients, done, inside, prepare, run_now
from tests.support.waiting import until_async
from tests.support.windows import posix_only

pytestmark = [pytest.mark.python_version, pytest.mark.protobuf_runtime]

TWINS = {
    "blocking": (pytikv.RawClient, pytikv.TransactionClient),
    "asyncio": (pytikv.AsyncRawClient, pytikv.AsyncTransactionClient),
}
NOT_RETRIED = ("RawClient.", "Snapshot.", "Transaction.")
"""The calls that do not begin again after a failure, which would take all of their time."""
FAULTS = {
    "refused": lambda: RpcError(Status.PERMISSION_DENIED, "refused"),
    "lost": lambda: RpcError(Status.DEADLINE_EXCEEDED, "no response"),
}


@pytest.mark.parametrize(
    "public",
    [pytikv.RawClient, pytikv.TransactionClient, pytikv.Transaction, pytikv.Snapshot],
    ids=lambda public: public.__name__,
)
def test_every_public_method_is_used(public):
    used = {word.partition(".")[2] for name in CALLS for word in name.split() if word.startswith(f"{public.__name__}.")}
    methods = {name for name in dir(public) if not name.startswith("_")}
    assert not methods - used - LEFT_OUT, "add a use to tests/support/every_call.py"


@pytest.fixture(scope="module")
def server():
    """A server in another process, because the collector would see its objects too."""
    with ServerProcess(None, "--cdc-min-ts-interval", "0.05", api_version="2") as server:
        yield server


@pytest.fixture
def server_url(server):
    return server.url


def garbage():
    """Collect, and name the objects of the cycles that only the collector could free."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    # A closed transport of asyncio may still reference its own method.
    left = {id(item): item for item in gc.garbage if not isinstance(item, asyncio.Transport)}
    gc.garbage.clear()
    while ends := [key for key, item in left.items() if not any(id(to) in left for to in gc.get_referents(item))]:
        for key in ends:
            del left[key]
    names = {getattr(getattr(item, "f_code", None), "co_qualname", type(item).__name__) for item in left.values()}
    del left
    gc.collect()
    return " ".join(sorted(names))


async def cycles_of_calls(twin, url, failing=None, **options):
    """Return the garbage of each call that leaves some. Requests fail while the list `failing` has an item."""
    raw, transactional = TWINS[twin]
    async with inside(raw.connect(url, **options)) as kv, inside(transactional.connect(url, **options)) as db:
        clients, found = Clients(kv, db), {}
        await prepare(clients)
        # The first uses import modules, and classes are cycles.
        for use in CALLS.values():
            await use(clients)
        gc.collect()
        gc.freeze()
        for name, use in CALLS.items():
            if failing is not None and not name.startswith(NOT_RETRIED):
                continue
            with contextlib.suppress(() if failing is None else pytikv.TikvError), switched_on(failing):
                await use(clients)
            if twin == "asyncio":
                await asyncio.sleep(0)
            found[name] = garbage()
        return "\n".join(f"{name}: {kinds}" for name, kinds in found.items() if kinds)


@contextlib.contextmanager
def switched_on(flag):
    flag = [] if flag is None else flag
    flag.append(True)
    try:
        yield
    finally:
        flag.clear()


@contextlib.contextmanager
def no_collector():
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def check(twin, url, **options):
    with no_collector():
        found = (asyncio.run if twin == "asyncio" else run_now)(cycles_of_calls(twin, url, **options))
    if found:
        pytest.fail(found, pytrace=False)


@pytest.mark.parametrize("twin", TWINS)
def test_embedded(twin):
    check(twin, f"embedded://:memory:cycles-{twin}")


@pytest.mark.long
@pytest.mark.parametrize("twin", TWINS)
def test_served(twin, server_url):
    check(twin, server_url)


async def cycles_of_a_watch(twin, url):
    async with inside(TWINS[twin][1].connect(url)) as db:
        # The first round imports modules.
        for _ in range(2):
            gc.collect()
            gc.freeze()
            async with inside(db.watch(b"watched", ordered=False)) as watch:
                async with inside(db.begin()) as txn:
                    await done(txn.put(b"watched", b"v"))
                assert await done(watch.poll(30))
            del watch, txn
        # The watch's tasks let go of their frames a moment after they have ended.
        await done(db.current_timestamp())
        return garbage()


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize("twin", TWINS)
def test_a_closed_watch(twin, is_served, server_url):
    url = server_url if is_served else "embedded://:memory:"
    with no_collector():
        assert not (asyncio.run if twin == "asyncio" else run_now)(cycles_of_a_watch(twin, url))


@pytest.mark.long
@pytest.mark.parametrize("twin", TWINS)
def test_observed_hedged_and_retried(twin, server_url):
    seen = set()

    async def lose_once(rpc, proceed):
        seen.symmetric_difference_update({rpc.name})
        if rpc.name in seen:
            raise ConnectionLost("the connection is closed", not_processed=True)
        return await proceed(rpc)

    telemetry.install(sink := telemetry.Sink())
    try:
        check(twin, server_url, interceptors=lose_once, hedge_after_ms=1000)
    finally:
        telemetry.remove(sink)


@pytest.mark.long
@pytest.mark.parametrize("twin", TWINS)
@pytest.mark.parametrize("fault", FAULTS)
def test_calls_that_fail(twin, fault, server_url, caplog):
    # The records of the log would keep errors alive.
    caplog.set_level(logging.CRITICAL, "pytikv")
    is_failing = []

    async def fail(rpc, proceed):
        if is_failing:
            raise FAULTS[fault]()
        return await proceed(rpc)

    check(twin, server_url, interceptors=fail, retry=pytikv.RetryPolicy(max_attempts=1), failing=is_failing)


@pytest.mark.long
def test_a_request_that_is_cancelled_behind_an_interceptor(server_url):
    """Resource control is an interceptor too, and each hedged read cancels a request."""

    async def cancel(rpc, proceed):
        if rpc.name == "RawGet":
            asyncio.current_task().cancel()
        return await proceed(rpc)

    async def get(kv):
        with contextlib.suppress(asyncio.CancelledError):
            await kv.get(b"a")
            raise AssertionError("the request was not cancelled")

    async def cycles():
        async with pytikv.AsyncRawClient.connect(server_url, interceptors=cancel) as kv:
            await kv.put(b"a", b"1")
            # The first round imports modules.
            for _ in range(2):
                gc.collect()
                gc.freeze()
                await asyncio.create_task(get(kv))
            return garbage()

    with no_collector():
        assert not asyncio.run(cycles())


# --- what happens only when time passes -------------------------------------------------------------------------------
# On a slow machine, these events would leave their cycles in the middle of the tests above.


def check_event(url, event, **options):
    async def cycles():
        async with pytikv.AsyncTransactionClient.connect(url, **options) as db:
            # The first round imports modules. The second one ends what was opened before the freeze.
            await event(db)
            gc.collect()
            gc.freeze()
            for _ in range(2):
                await event(db)
                await db.snapshot().get(b"a")
            return garbage()

    with no_collector():
        assert not asyncio.run(cycles())


def test_an_idle_connection_is_closed(server_url, monkeypatch):
    closed, connection_lost = [], ClientConnection.connection_lost
    monkeypatch.setattr(ClientConnection, "connection_lost", lambda *args: closed.append(connection_lost(*args)))

    async def idle(db):
        await db.snapshot().get(b"a")
        closed.clear()
        await until_async(lambda: closed)

    check_event(server_url, idle, idle_timeout=0.05)


def test_a_heartbeat_behind_an_interceptor(server_url, monkeypatch):
    monkeypatch.setattr(heartbeat, "PERIOD_S", 0.0)
    monkeypatch.setattr(heartbeat, "QUICK_PERIOD_S", 0.01)
    beats = []

    async def note(rpc, proceed):
        response = await proceed(rpc)
        if rpc.name == "KvTxnHeartBeat":
            beats.append(rpc.name)
        return response

    async def commit(db):
        beats.clear()
        async with db.begin(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1) as txn:
            await txn.put(b"beating", b"1")
            await until_async(lambda: beats)

    check_event(server_url, commit, interceptors=note)


def test_a_timestamp_that_comes_too_late(server):
    async def wait_in_vain(db):
        await db.current_timestamp()
        server.pause()
        try:
            with contextlib.suppress(pytikv.TikvError):
                await db.with_options(timeout=0.02).current_timestamp()
                raise AssertionError("a paused server has responded")
        finally:
            server.resume()

    check_event(server.url, wait_in_vain)


@posix_only("the Proactor loop leaves a cycle of its own after a failed connect")
def test_a_connection_that_is_refused(server_url):
    async def connect_in_vain(_):
        rt = AioRuntime()
        with socket.socket() as unused, contextlib.suppress(ConnectFailed):
            unused.bind(("127.0.0.1", 0))
            await ClientChannel(rt, address="unused").connect(*unused.getsockname(), rt.now() + 60)
            raise AssertionError("the connection was accepted")

    check_event(server_url, connect_in_vain)
