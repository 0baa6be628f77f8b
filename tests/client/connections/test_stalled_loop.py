"""A call does not write to a connection that the server closed while the client's event loop was not running."""

import asyncio
import contextlib

import pytest

import pytikv
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.pd.client import PdClient
from pytikv.cluster.certificates import certificate_files, write_certificates
from pytikv.rt import aio, clock
from pytikv.wire.server import ServerConnection
from tests.support.serving import Serving
from tests.support.waiting import until

pytestmark = pytest.mark.breaks_connections


def keepalive_timeout(connection):
    """TiKV sends a PING, and closes the connection when it gets no response."""
    connection.engine.ping(b"12345678")
    connection.transport.write(connection.engine.data_to_send())
    connection.transport.abort()


def goaway(connection):
    connection.engine.goaway()
    connection.transport.write(connection.engine.data_to_send())
    connection.transport.abort()


def reset(connection):
    connection.transport.discard()


def only_ping(connection):
    connection.engine.ping(b"12345678")
    connection.transport.write(connection.engine.data_to_send())


class Scene:
    """A server in a thread, and a client's loop that runs only in `run`. A test may move the client's clock."""

    def __init__(self, stack, monkeypatch, folder=None, loop_factory=None):
        self.accepted, self.now, self.skipped_s = [], clock.monotonic, 0.0
        connection_made = ServerConnection.connection_made

        def accept(connection, transport):
            self.accepted.append(connection)
            connection_made(connection, transport)

        monkeypatch.setattr(ServerConnection, "connection_made", accept)
        self._options = {}
        if folder is not None:
            write_certificates(str(folder))
            self._options["tls"] = pytikv.TLS(**certificate_files(str(folder)))
        self._server = stack.enter_context(Serving(**self._options))
        monkeypatch.setattr(aio, "monotonic", lambda: self.now() + self.skipped_s)
        self.address = self._server.url.removeprefix("tikv://")
        self._stack = stack
        self.run = stack.enter_context(asyncio.Runner(loop_factory=loop_factory)).run

    def connect(self, kind):
        async def connect():
            return await kind.connect(self._server.url, **self._options)

        client = self.run(connect())
        self._stack.callback(lambda: self.run(client.close()))
        return client

    def stall(self, act):
        """Let 30 s pass for the client, in which the server does `act` with each of its connections."""

        async def act_on_all():
            for connection in self.accepted:
                if not connection.engine.closed:
                    act(connection)

        asyncio.run_coroutine_threadsafe(act_on_all(), self._server._loop).result(100)
        if act is not only_ping:
            until(lambda: all(connection.engine.closed for connection in self.accepted))
            # The socket is closed in the same turn of the server's loop, but after the connection was told.
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0), self._server._loop).result(100)
        self.skipped_s += 30


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture(params=["asyncio", "asyncio, TLS", "uvloop", "uvloop, TLS"])
def scene(request, stack, monkeypatch, tmp_path):
    factory = pytest.importorskip("uvloop").new_event_loop if "uvloop" in request.param else None
    if uses_tls := "TLS" in request.param:
        pytest.importorskip("cryptography")
    return Scene(stack, monkeypatch, tmp_path if uses_tls else None, factory)


def test_raw_puts_succeed_after_the_server_has_closed_the_connection(scene):
    raw = scene.connect(pytikv.AsyncRawClient)
    scene.run(raw.put(b"key", b"first"))

    async def put_after(turns):
        for _ in range(turns):
            await asyncio.sleep(0)
        await raw.put(b"key%d" % turns, b"value")

    async def put_in_each_turn():
        """The loop needs several turns to read all that has arrived."""
        await asyncio.gather(*map(put_after, range(6)))

    for act in (keepalive_timeout, goaway, reset):
        scene.stall(act)
        scene.run(raw.put(b"key", act.__name__.encode()))
        assert scene.run(raw.get(b"key")) == act.__name__.encode()
        scene.stall(act)
        scene.run(put_in_each_turn())


def test_a_closed_connection_does_not_count_as_a_failure_of_pd(scene, monkeypatch):
    db = scene.connect(pytikv.AsyncTransactionClient)
    scene.run(db.put(b"key", b"first"))
    monkeypatch.setattr(PdClient, "leader_failed", lambda *_: pytest.fail("a request to PD has failed"))

    scene.stall(keepalive_timeout)
    scene.run(db.put(b"key", b"second"))
    assert scene.run(db.get(b"key")) == b"second"


def test_a_side_channel_is_opened_again(stack, monkeypatch):
    scene = Scene(stack, monkeypatch)
    rt = aio.AioRuntime()
    pool = ConnectionPool(rt)
    stack.callback(lambda: scene.run(rt.close()))

    async def check_health():
        channel = await pool.side_channel(scene.address, rt.now() + 100)
        return await channel.unary(b"/grpc.health.v1.Health/Check", b"", deadline=rt.now() + 100)

    serving = scene.run(check_health())
    scene.stall(keepalive_timeout)
    assert scene.run(check_health()) == serving


def test_a_connection_that_is_still_open_is_kept(scene):
    db = scene.connect(pytikv.AsyncTransactionClient)
    scene.run(db.put(b"key", b"first"))
    before = list(scene.accepted)

    scene.stall(only_ping)
    scene.run(db.put(b"key", b"second"))
    assert scene.accepted == before


def test_a_busy_connection_is_not_polled(stack, monkeypatch):
    scene = Scene(stack, monkeypatch)
    frozen = scene.now()
    scene.now = lambda: frozen
    db = scene.connect(pytikv.AsyncTransactionClient)
    scene.run(db.put(b"key", b"first"))
    polls, new_poller = [], aio.new_poller
    monkeypatch.setattr(aio, "new_poller", lambda: polls.append(1) or new_poller())

    for _ in range(20):
        scene.skipped_s += 0.05
        scene.run(db.put(b"key", b"value"))
    assert polls == []
    scene.skipped_s += 1
    scene.run(db.put(b"key", b"value"))
    assert len(polls) == 2, "once for PD and once for the store"
