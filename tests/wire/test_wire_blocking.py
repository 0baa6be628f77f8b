"""The channel on the blocking runtime, its short path, and errors for peers with other protocols."""

import asyncio
import contextlib
import datetime
import ipaddress
import ssl
import struct
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from pytikv.codec import envelope
from pytikv.rt.aio import AioRuntime
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.tls import TLS, FileTlsContext, load_client_tls, load_server_tls
from pytikv.wire.calls import without_window_updates
from pytikv.wire.channel import ChannelConfig, ClientChannel
from pytikv.wire.errors import ConnectFailed, ConnectionLost, RpcError, Status
from pytikv.wire.grpc import message_frame
from pytikv.wire.http2 import frames
from pytikv.wire.http2.headers import encode_headers
from pytikv.wire.server import (
    CallInfo,
    ServerConfig,
    ServerConnection,
    ServerStream,
    StreamHandler,
    Streaming,
    Unary,
)
from tests.support.waiting import until_async
from tests.wire.channels import run_on


class Echo(StreamHandler):
    """Responds with the same message, and never responds to b"never"."""

    def __init__(self, stream: ServerStream) -> None:
        self.stream = stream

    def on_message(self, message: bytes) -> None:
        if message != b"never":
            self.stream.send(message)

    def on_half_close(self) -> None:
        self.stream.finish()


class Batch(Echo):
    """Responds with the reversed body, and never responds to b"never"."""

    def on_message(self, message: bytes) -> None:
        commands = [(c.slot, c.body[::-1], c.id) for c in envelope.decode(message) if c.body != b"never"]
        if commands:
            self.stream.send(envelope.encode(commands))


async def never(request: bytes, info: CallInfo) -> bytes:
    await asyncio.sleep(60)
    return request


ROUTES = {
    b"/t/echo": Unary(lambda request, info: request),
    b"/t/never": Unary(never),
    b"/t/stream": Streaming(Echo),
    b"/tikvpb.Tikv/BatchCommands": Streaming(Batch),
}


class OtherServer:
    """A server that responds to the first bytes with `first` and then closes, if `close`, or stays silent."""

    def __init__(self, first: bytes, close: bool) -> None:
        self.first, self.close = first, close

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(self.first)
        self.first = b""
        if self.close:
            self.transport.close()

    def connection_lost(self, error: BaseException | None) -> None:
        pass

    def writable(self) -> None:
        pass


class ServerThread:
    """A server on an asyncio loop in a thread."""

    def __init__(self, factory: Callable[[AioRuntime], Any], tls: Any) -> None:
        self.connections: list[Any] = []
        self._ready: Future[None] = Future()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._main(factory, tls)))
        self._thread.start()
        self._ready.result(100)

    async def _main(self, factory: Callable[[AioRuntime], Any], tls: Any) -> None:
        self.loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        rt = AioRuntime()

        def make() -> Any:
            self.connections.append(factory(rt))
            return self.connections[-1]

        listener = await rt.listen("127.0.0.1", 0, make, tls=tls)
        self.port = listener.port
        self._ready.set_result(None)
        await self._stop.wait()
        await listener.close()
        for connection in self.connections:
            if getattr(connection, "transport", None) is not None:
                connection.transport.abort()
        await rt.close()
        for _ in range(3):
            await asyncio.sleep(0)

    def call(self, function: Callable[[], Awaitable[Any]]) -> Any:
        async def run() -> Any:
            return await function()

        return asyncio.run_coroutine_threadsafe(run(), self.loop).result(100)

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(100)


@contextlib.contextmanager
def serving(factory: Callable[[AioRuntime], Any] | None = None, tls: Any = None) -> Iterator[ServerThread]:
    server = ServerThread(factory or (lambda rt: ServerConnection(rt, ROUTES)), tls)
    try:
        yield server
    finally:
        server.close()


async def error_of(awaitable: Any) -> RpcError:
    with pytest.raises(RpcError) as caught:
        await awaitable
    return caught.value


both = pytest.mark.parametrize("kind", ["aio", "caller"])


@both
def test_all_kinds_of_calls(kind: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        soon = rt.now() + 100
        for size in (0, 1, 100, 200, 20_000, 3_000_000):
            assert await channel.batch(13, b"ab" * size, soon) == b"ba" * size
            assert await channel.unary("/t/echo", bytes(size), deadline=soon) == bytes(size)
        got = await rt.gather(*(channel.batch(17, b"%d." % n, soon) for n in range(300)))
        assert got == [(b"%d." % n)[::-1] for n in range(300)]
        got = await rt.gather(*(channel.unary("/t/echo", b"%d" % n, deadline=soon) for n in range(300)))
        assert got == [b"%d" % n for n in range(300)]
        stream = channel.stream("/t/stream", deadline=None)
        stream.send(b"one")
        stream.send(b"two" * 100_000)
        assert await stream.recv(soon) == b"one"
        stream.end()
        assert await stream.recv(soon) == b"two" * 100_000
        assert await stream.recv(soon) is None
        for call in (
            lambda deadline: channel.batch(13, b"never", deadline),
            lambda deadline: channel.unary("/t/never", b"", deadline=deadline),
        ):
            error = await error_of(call(rt.now() + 0.05))
            assert (error.status, error.not_processed) == (Status.DEADLINE_EXCEEDED, False)
        rt.attach(channel.transport)
        assert channel.usable
        assert channel.in_flight == 0
        assert await channel.batch(13, b"still", soon) == b"llits"

    with serving() as server:
        run_on(kind, server.port, body)


@both
@pytest.mark.parametrize("kind_of_call", ["command", "stream"])
def test_a_connection_that_ends_during_a_call(kind: str, kind_of_call: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        soon = rt.now() + 3600
        assert await channel.batch(13, b"open", soon) == b"nepo"
        stream = channel.stream("/t/stream", deadline=None)
        assert await stream.ask(b"one", soon) == b"one"
        server.loop.call_later(0.05, server.connections[0].transport.abort)
        if kind_of_call == "command":
            error = await error_of(channel.batch(13, b"never", soon))
        else:
            error = await error_of(stream.ask(b"never", soon))
        assert (error.status, error.not_processed) == (Status.UNAVAILABLE, False)

    with serving() as server:
        run_on(kind, server.port, body)


@both
def test_a_command_that_is_larger_than_any_frame(kind: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        assert await channel.batch(13, b"open", rt.now() + 100) == b"nepo"
        assert await channel.batch(13, bytes(1 << 24), rt.now() + 100) == bytes(1 << 24)

    with serving() as server:
        run_on(kind, server.port, body)


def test_parts_of_one_blocking_call_are_written_at_once() -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        written: list[bytes] = []
        assert await channel.batch(13, b"open", rt.now() + 100) == b"nepo"
        transport: Any = channel.transport
        write = transport.write
        channel._batch._write = transport.write = lambda data: written.append(data) or write(data)
        assert await channel.batch(13, b"one", rt.now() + 100) == b"eno"
        assert len(written) == 1
        parts = [channel.batch(13, b"part %d" % n, rt.now() + 100) for n in range(3)]
        assert await rt.gather(*parts) == [b"0 trap", b"1 trap", b"2 trap"]
        assert len(written) == 2

    with serving() as server:
        run_on("caller", server.port, body)


def test_goaway_is_read_before_a_connection_is_used_again() -> None:
    with serving() as server, contextlib.closing(CallerRuntime()) as rt:
        channel = ClientChannel(rt, address="store")
        rt.run(channel.connect("127.0.0.1", server.port, rt.now() + 100))

        async def get() -> bytes:
            rt.attach(channel.transport)
            assert channel.usable
            return await channel.batch(13, b"abc", rt.now() + 100)

        assert [rt.run(get()) for _ in range(3)] == [b"cba"] * 3
        server.call(lambda: server.connections[0].shutdown(server.connections[0].rt.now() + 100))

        async def look() -> bool:
            rt.attach(channel.transport)
            return channel.usable

        until = rt.now() + 100
        while rt.run(look()):
            assert rt.now() < until
            # A connection in constant use is not checked.
            rt.run(rt.sleep(0.11))
        assert not channel.usable


def test_keepalive_on_the_blocking_runtime() -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        error = await error_of(channel.batch(13, b"x", rt.now() + 3600))
        assert isinstance(error, ConnectionLost)
        assert "keepalive" in error.details

    first = frames.settings_frame({})
    with serving(lambda rt: OtherServer(first, close=False)) as server:
        run_on("caller", server.port, body, config=ChannelConfig(keepalive=0.05, keepalive_timeout=0.05))


@both
@pytest.mark.parametrize("how", ["batch", "unary"])
def test_keepalive_ends_a_silent_connection_although_all_calls_are_short(kind: str, how: str) -> None:
    """A firewall may forget a connection. No call waits until the ping is due, and none is in flight in between."""

    async def body(rt: Any, channel: ClientChannel) -> None:
        until = rt.now() + 100
        error: Any = None
        while not isinstance(error, ConnectionLost):
            assert rt.now() < until
            deadline = rt.now() + 0.02
            call = (
                channel.batch(13, b"x", deadline) if how == "batch" else channel.unary("/a/b", b"", deadline=deadline)
            )
            error = await error_of(call)
            assert error.status in (Status.DEADLINE_EXCEEDED, Status.UNAVAILABLE)
        assert "keepalive" in error.details

    first = frames.settings_frame({})
    with serving(lambda rt: OtherServer(first, close=False)) as server:
        run_on(kind, server.port, body, config=ChannelConfig(keepalive=0.1, keepalive_timeout=0.1))


@both
@pytest.mark.parametrize("how", ["batch", "unary"])
def test_progress_moves_the_deadline_up_to_its_limit(kind: str, how: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        began = rt.now()
        deadline, leeway = began + 0.05, (began, began + 0.15)
        channel.progress.note_receiving(began, began + 1000)
        if how == "batch":
            error = await error_of(channel.batch(13, b"x", deadline, leeway))
        else:
            error = await error_of(channel.unary("/a/b", b"", deadline=deadline, leeway=leeway))
        assert error.status == Status.DEADLINE_EXCEEDED
        # A machine that stalls may leave no time to send.
        assert error.not_processed or rt.now() >= began + 0.13

    first = frames.settings_frame({})
    with serving(lambda rt: OtherServer(first, close=False)) as server:
        run_on(kind, server.port, body)


@both
def test_short_calls_keep_a_connection_that_responds_to_pings(kind: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        for _ in range(10):
            error = await error_of(channel.batch(13, b"never", rt.now() + 0.02))
            assert error.status == Status.DEADLINE_EXCEEDED
        assert await channel.batch(13, b"abc", rt.now() + 100) == b"cba"

    with serving() as server:
        run_on(kind, server.port, body, config=ChannelConfig(keepalive=0.05, keepalive_timeout=100))


def test_keepalive_keeps_a_slow_server() -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        error = await error_of(channel.batch(13, b"never", rt.now() + 0.3))
        assert error.status == Status.DEADLINE_EXCEEDED
        assert channel.usable

    with serving() as server:
        run_on("caller", server.port, body, config=ChannelConfig(keepalive=0.03, keepalive_timeout=2.0))


@both
def test_an_idle_channel_responds_to_the_pings_of_a_server(kind: str) -> None:
    # Length 8, type PING, flag ACK, stream 0 (RFC 9113, section 6.7).
    pong_header = bytes.fromhex("000008 06 01 00000000")
    received = bytearray()

    class Recording(ServerConnection):
        def data_received(self, data: bytes) -> None:
            received.extend(data)
            super().data_received(data)

    async def body(rt: Any, channel: ClientChannel) -> None:
        await until_async(lambda: pong_header in received, rt=rt)
        assert channel.usable

    config = ServerConfig(keepalive=0.01, keepalive_timeout=100)
    with serving(lambda rt: Recording(rt, ROUTES, config)) as server:
        run_on(kind, server.port, body)


# --- what the peer speaks ---------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def pem(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], TLS]:
    """Self-signed certificates for 127.0.0.1, by name."""
    folder = tmp_path_factory.mktemp("pem")

    def make(name: str) -> TLS:
        cert_path, key_path = Path(folder, f"{name}.pem"), Path(folder, f"{name}.key")
        if not cert_path.exists():
            key = ec.generate_private_key(ec.SECP256R1())
            subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
            now = datetime.datetime.now(datetime.UTC)
            names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
            builder = x509.CertificateBuilder(subject, subject, key.public_key(), x509.random_serial_number())
            builder = builder.not_valid_before(now - datetime.timedelta(1)).not_valid_after(now + datetime.timedelta(1))
            builder = builder.add_extension(names, False).add_extension(x509.BasicConstraints(True, None), True)
            pem_of = serialization.Encoding.PEM
            cert_path.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem_of))
            no_password = serialization.NoEncryption()
            key_path.write_bytes(key.private_bytes(pem_of, serialization.PrivateFormat.PKCS8, no_password))
        return TLS(ca=str(cert_path), cert=str(cert_path), key=str(key_path))

    return make


async def one_call(rt: Any, channel: ClientChannel) -> bytes:
    return await channel.batch(13, b"abc", rt.now() + 100)


def refusal(kind: str, port: int, tls: Any = None) -> RpcError:
    with pytest.raises(RpcError) as caught:
        run_on(kind, port, one_call, tls)
    assert caught.value.status == Status.UNAVAILABLE
    assert f"127.0.0.1:{port}" in caught.value.details
    return caught.value


@both
def test_calls_over_tls(kind: str, pem: Callable[[str], TLS]) -> None:
    files = pem("a")
    with serving(tls=load_server_tls(files, require_client_cert=True)) as server:
        assert run_on(kind, server.port, one_call, load_client_tls(files)) == b"cba"


@both
def test_plaintext_to_a_tls_port(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving(tls=load_server_tls(pem("a"))) as server:
        assert "TLS" in refusal(kind, server.port).details


@both
def test_tls_to_a_plaintext_port(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving() as server:
        error = refusal(kind, server.port, load_client_tls(TLS(ca=pem("a").ca)))
        assert isinstance(error, ConnectFailed)
        assert error.reason == "tls"
        assert "plaintext port" in error.details


@both
def test_a_handshake_that_merely_ends_is_a_refusal(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving(lambda rt: OtherServer(b"", close=True)) as server:
        error = refusal(kind, server.port, load_client_tls(TLS(ca=pem("a").ca)))
        assert isinstance(error, ConnectFailed)
        assert error.reason == "refused"


@both
def test_tls_to_an_http1_port(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving(lambda rt: OtherServer(b"HTTP/1.1 400 Bad Request\r\n\r\n", close=True)) as server:
        error = refusal(kind, server.port, load_client_tls(TLS(ca=pem("a").ca)))
        assert "plaintext port" in error.details


@both
def test_an_untrusted_certificate(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving(tls=load_server_tls(pem("a"))) as server:
        error = refusal(kind, server.port, load_client_tls(TLS(ca=pem("b").ca)))
        assert isinstance(error, ConnectFailed)
        assert error.reason == "tls"
        assert "certificate" in error.details


@both
def test_a_missing_client_certificate(kind: str, pem: Callable[[str], TLS]) -> None:
    with serving(tls=load_server_tls(pem("a"), require_client_cert=True)) as server:
        error = refusal(kind, server.port, load_client_tls(TLS(ca=pem("a").ca)))
        assert "certificate" in error.details.lower()


class NoAlpn:
    """A server context that accepts no ALPN protocol."""

    server_name = None

    def __init__(self, files: TLS) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(str(files.cert), files.key)

    def context(self) -> ssl.SSLContext:
        return self._context


@both
def test_tls_without_h2_in_alpn(kind: str, pem: Callable[[str], TLS]) -> None:
    files = pem("a")
    client: FileTlsContext = load_client_tls(TLS(ca=files.ca))
    with serving(lambda rt: OtherServer(b"", close=False), tls=NoAlpn(files)) as server:
        error = refusal(kind, server.port, client)
        assert isinstance(error, ConnectFailed)
        assert error.reason == "protocol"
        assert "ALPN" in error.details


@both
@pytest.mark.parametrize(
    ("first", "word"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "HTTP/1"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "TLS"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", "does not speak HTTP/2"),
        (b"", "before it sent HTTP/2"),
    ],
    ids=["http1", "tls", "ssh", "nothing"],
)
def test_peers_with_another_protocol(kind: str, first: bytes, word: str) -> None:
    with serving(lambda rt: OtherServer(first, close=True)) as server:
        assert word in refusal(kind, server.port).details


@both
def test_a_silent_peer_costs_at_most_the_deadline(kind: str) -> None:
    async def body(rt: Any, channel: ClientChannel) -> None:
        error = await error_of(channel.batch(13, b"x", rt.now() + 0.05))
        assert error.status == Status.DEADLINE_EXCEEDED

    with serving(lambda rt: OtherServer(b"", close=False)) as server:
        run_on(kind, server.port, body)


# --- the short path against the long one ------------------------------------------------------------------------------


class Now:
    """A runtime with only futures and the clock."""

    exclusive_connections = True

    class Future:
        def __init__(self) -> None:
            self.value: Any = None

        def done(self) -> bool:
            return self.value is not None

        def set_result(self, value: bytes | None) -> None:
            self.value = ("answer", value)

        def set_exception(self, error: RpcError) -> None:
            self.value = ("error", error.status, error.not_processed)

    create_future = Future

    def __init__(self) -> None:
        self.received = b""

    def now(self) -> float:
        return 0.0

    def receive(self, transport: object, deadline: float) -> bytes:
        return self.received

    def check_loop(self) -> None:
        pass


class Sink:
    """A transport that counts writes."""

    peer_name = "test"
    alpn = None

    def __init__(self) -> None:
        self.sent = b""

    def write(self, data: bytes) -> bool:
        self.sent += data
        return True

    def close(self) -> None:
        pass

    abort = discard = close


HEAD = encode_headers([(b":status", b"200"), (b"content-type", b"application/grpc")])


def exchange(pieces: list[bytes], *, is_short: bool) -> tuple[Any, ...]:
    """Send a command and feed the response, by the short path or not. Return the result and the windows."""
    channel = ClientChannel(Now(), address="x")  # type: ignore[arg-type]
    sink = Sink()
    channel.connection_made(sink)  # type: ignore[arg-type]
    channel.engine.start()
    batch = channel._open_batch()
    channel.flush()
    future = Now.Future()
    sent = batch.send_now(13, b"request")
    assert sent is not None
    channel.data_received(frames.settings_frame({}) + frames.headers_frames(1, HEAD, False, 16_384))
    answer = None
    if is_short:
        pieces[0] = without_window_updates(channel.engine, batch.stream, pieces[0])
        answer = batch.answer_in(pieces[0], *sent)
    if answer is not None:
        future.set_result(answer)
        del pieces[0]
    else:
        batch.expect(13, sent[0], future, 9.0)  # type: ignore[arg-type]
    for data in pieces:
        channel.data_received(data)
    engine = channel.engine
    streams = [(s.id, s.recv_left, s.send_window, s.state) for s in engine.streams.values()]
    return future.value, len(batch.pending), engine.recv_left, engine.send_window, streams, engine.closed


def data_frame(message: bytes) -> bytes:
    framed = message_frame(message)
    return b"".join(frames.data_frame(1, framed[at : at + 16_384], False) for at in range(0, len(framed), 16_384))


def like_tikv(body: bytes, ident: int) -> bytes:
    """Return a response as TiKV encodes it: with an id that is not packed, and with the store's load."""
    return envelope.encode_one(13, body, ident)[:-4] + b"\x10" + envelope.varint(ident) + b"\x18\x05"


IDENT = 128
answers = st.one_of(
    st.builds(lambda body: envelope.encode_one(13, body, IDENT), st.binary(max_size=300)),
    st.builds(
        lambda size: envelope.encode_one(13, bytes(size), IDENT), st.sampled_from([120, 130, 16_300, 17_000, 70_000])
    ),
    st.builds(lambda body: envelope.encode_one(13, body, 300), st.binary(max_size=30)),
    st.builds(lambda body: envelope.encode_one(255, body, IDENT), st.binary(max_size=30)),
    st.just(envelope.encode([(0, b"", IDENT)])),
    st.builds(like_tikv, st.binary(max_size=200), st.sampled_from([IDENT, 300])),
    st.builds(lambda body: envelope.encode([(13, body, 7), (13, b"mine", IDENT)]), st.binary(max_size=9)),
    st.builds(
        lambda body: envelope.encode_one(13, body, IDENT) + b"\x28" + b"\x81" * 8 + b"\x01", st.binary(max_size=9)
    ),
    st.builds(lambda body: envelope.encode_one(13, body, IDENT) + b"\x18\x05\x28\x01", st.binary(max_size=9)),
    st.builds(lambda body, cut: envelope.encode_one(13, body, IDENT)[:-cut], st.binary(max_size=99), st.integers(1, 9)),
    st.binary(min_size=1, max_size=40),
    st.builds(
        lambda body, at, byte: bytes(
            byte if n == at else old for n, old in enumerate(envelope.encode_one(13, body, IDENT))
        ),
        st.binary(min_size=9, max_size=30),
        st.integers(0, 25),
        st.integers(0, 255),
    ),
)


@pytest.mark.long
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(answers, min_size=1, max_size=3))
@pytest.mark.breaks_protocol
def test_the_short_path_returns_the_same_results(messages: list[bytes]) -> None:
    pieces = [data_frame(message) for message in messages]
    data = b"".join(pieces)
    assert exchange(pieces, is_short=True) == exchange([data[:5], data[5:]], is_short=False)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((1, 20), (0, 30)),
        ((0, 20), (1, 30)),
        ((1, 20), (1, 30)),
        ((1, 0), (0, 30)),
        ((1, frames.MAX_WINDOW), (0, 30)),
        ((1, 20), (0, frames.MAX_WINDOW)),
        ((3, 20), (0, 30)),
    ],
)
@pytest.mark.breaks_protocol
def test_window_updates_around_a_response_have_the_same_effect_on_both_paths(before, after) -> None:
    response = data_frame(like_tikv(b"value", IDENT))
    data = frames.window_update_frame(*before) + response + frames.window_update_frame(*after)
    assert exchange([data], is_short=True) == exchange([data[:5], data[5:]], is_short=False)


def test_the_short_path_is_taken() -> None:
    channel = ClientChannel(Now(), address="x")  # type: ignore[arg-type]
    sink = Sink()
    channel.connection_made(sink)  # type: ignore[arg-type]
    channel.engine.start()
    batch = channel._open_batch()
    # The stream's headers must be sent first.
    assert batch.send_now(13, b"one") is None
    channel.flush()
    first = batch.send_now(13, b"one")
    assert first is not None
    channel.data_received(frames.settings_frame({}) + frames.headers_frames(1, HEAD, False, 16_384))
    assert batch.answer_in(data_frame(envelope.encode_one(13, b"1", 128)), *first) == b"1"
    sink.sent = b""
    second = batch.send_now(13, b"two")
    assert second is not None
    want = message_frame(envelope.encode_one(13, b"two", 129))
    assert sink.sent == frames.data_frame(1, want, False)
    for size in (1, 120, 130, 300, 16_000):
        body = bytes(size)
        assert batch.answer_in(data_frame(envelope.encode_one(13, body, 129)), *second) == body
        data = frames.window_update_frame(1, 9) + data_frame(like_tikv(body, 129)) + frames.window_update_frame(0, 9)
        assert batch.answer_in(without_window_updates(channel.engine, batch.stream, data), *second) == body


def test_ids_are_unique_and_minimal_varints() -> None:
    channel = ClientChannel(Now(), address="x")  # type: ignore[arg-type]
    channel.connection_made(Sink())  # type: ignore[arg-type]
    batch = channel._open_batch()
    ids = [batch.submit(13, b"", Now.Future(), 9.0) for _ in range(20_000)]  # type: ignore[arg-type]
    assert len(set(ids)) == len(ids)
    assert all(ident == envelope.varint(128 + n) for n, ident in enumerate(ids))
    assert struct.calcsize(">HBHIBI") == 14


def received(pieces: list[bytes]) -> tuple[Any, ...]:
    """Feed pieces to a stream that waits for messages; return the messages, the windows and what was sent."""
    channel = ClientChannel(Now(), address="x")  # type: ignore[arg-type]
    sink = Sink()
    channel.connection_made(sink)  # type: ignore[arg-type]
    channel.engine.start()
    call = channel.stream("/t/stream", deadline=None)
    call.send(b"first")
    channel.data_received(frames.settings_frame({}) + frames.headers_frames(1, HEAD, False, 16_384))
    messages = []
    for data in pieces:
        waiting = call.recv(None)
        call._recv_waiter = call._recv_waiter or Now.Future()  # type: ignore[assignment]  # as if a task waited
        channel.data_received(data)
        while call._arrived:
            with pytest.raises(StopIteration) as stop:
                waiting.send(None)
            messages.append(stop.value.value)
            waiting = call.recv(None)
        waiting.close()
    engine = channel.engine
    streams = [(s.id, s.recv_left, s.consumed, s.state) for s in engine.streams.values()]
    return messages, call.done, call._got_message, call._waiting_bytes, engine.recv_left, streams, engine.closed


@pytest.mark.long
@settings(max_examples=50, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.one_of(st.binary(max_size=30), st.sampled_from([bytes(16_000), bytes(70_000)])), max_size=9))
def test_a_stream_receives_the_same_by_the_short_path(messages: list[bytes]) -> None:
    pieces = [data_frame(message) for message in messages]
    in_parts = [part for piece in pieces for part in (piece[:5], piece[5:])]
    asked = ask_for(pieces)
    assert asked == received(in_parts)
    assert asked[0] == messages


def ask_for(pieces: list[bytes]) -> tuple[Any, ...]:
    """Like `received`, with one request for each message."""
    channel = ClientChannel(rt := Now(), address="x")  # type: ignore[arg-type]
    channel.connection_made(Sink())  # type: ignore[arg-type]
    channel.engine.start()
    call = channel.stream("/t/stream", deadline=None)
    call.send(b"first")
    channel.data_received(frames.settings_frame({}) + frames.headers_frames(1, HEAD, False, 16_384))
    messages = []
    for rt.received in pieces:
        with pytest.raises(StopIteration) as stop:
            call.ask(b"request", 9.0).send(None)
        messages.append(stop.value.value)
    engine = channel.engine
    streams = [(s.id, s.recv_left, s.consumed, s.state) for s in engine.streams.values()]
    return messages, call.done, call._got_message, call._waiting_bytes, engine.recv_left, streams, engine.closed
