"""`rpc_timeout` counts only the time in which a request makes no progress."""

import contextlib

import pytest

import pytikv
from pytikv.testing.sim_network import Network, SimTransport
from pytikv.wire.http2.frames import Http2Config
from tests.simulation.fleet import store_name
from tests.support.scenes import play

__all__ = ["play"]

BYTES_PER_S = 1 << 20
SEGMENT_BYTES = 60_000
RPC_TIMEOUT_S = 1.5
VALUE = bytes(4 << 20)
"""This takes four seconds."""


@pytest.fixture
def client_bytes(monkeypatch):
    """Slow down the client's connections, and return the list of the sizes of their segments."""
    sizes, send = [], SimTransport._send

    def send_slowly(transport, item):
        if "client" in (transport.runtime.name, transport.peer.runtime.name) and hasattr(item, "args"):
            sizes.append(len(item.args[0]))
            free_at = max(transport._last_arrival, transport.network.world.now)
            transport._last_arrival = free_at + sizes[-1] / BYTES_PER_S
        send(transport, item)

    def cut(network, data):
        return [data[at : at + SEGMENT_BYTES] for at in range(0, len(data), SEGMENT_BYTES)]

    monkeypatch.setattr(SimTransport, "_send", send_slowly)
    monkeypatch.setattr(Network, "cut", cut)
    return sizes


async def pass_on(rpc, proceed):
    return await proceed(rpc)


@pytest.mark.parametrize("way", ["first call", "fast path", "deadline", "middleware", "own stream"])
def test_a_large_request_and_a_large_response_are_sent_once(play, client_bytes, way):
    blocks = {"deadline": pytikv.deadline(100), "own stream": pytikv.context(user_token="token")}

    async def script(scene):
        interceptors = (pass_on,) if way == "middleware" else ()
        kv = await scene.connect(rpc_timeout=RPC_TIMEOUT_S, interceptors=interceptors, token_without_tls=True)
        if way != "first call":
            await kv.put(b"a", b"")
        with blocks.get(way, contextlib.nullcontext()):
            await kv.put(b"a", VALUE)
            assert await kv.get(b"a") == VALUE
        assert sum(client_bytes) < 2.01 * len(VALUE)

    play(script)


@pytest.mark.parametrize("way", ["shared stream", "own stream"])
def test_a_store_that_grants_the_whole_window_at_once_shows_progress_by_pings(play, client_bytes, monkeypatch, way):
    """TiKV sends nothing by itself while it reads a message."""
    windows = {"stream_window": 1 << 30, "connection_window": 1 << 30, "max_frame_size": (1 << 24) - 1}
    monkeypatch.setattr("pytikv.wire.config.Http2Config", lambda **given: Http2Config(**given | windows))

    async def script(scene):
        limits = {"rpc_timeout": RPC_TIMEOUT_S, "keepalive_time": 1, "keepalive_timeout": 1}
        kv = await scene.connect(**limits, token_without_tls=True)
        await kv.put(b"a", b"")
        with pytikv.context(user_token="token") if way == "own stream" else contextlib.nullcontext():
            await scene.rt.gather(kv.put(b"a", VALUE), kv.put(b"b", b"1"))
        assert sum(client_bytes) < 1.01 * len(VALUE)

    play(script)


def test_small_requests_wait_behind_a_large_one(play, client_bytes):
    async def script(scene):
        kv = await scene.connect(rpc_timeout=RPC_TIMEOUT_S)
        await kv.put(b"a", b"")
        await scene.rt.gather(kv.put(b"a", VALUE), kv.put(b"b", b"1"))
        await scene.rt.gather(kv.get(b"a"), kv.put(b"b", b"2"))

    play(script)


@pytest.mark.parametrize("is_ambient", [False, True])
def test_progress_does_not_move_the_deadline_of_the_call(play, client_bytes, is_ambient):
    async def script(scene):
        kv = await scene.connect(rpc_timeout=RPC_TIMEOUT_S, timeout=30 if is_ambient else 3)
        await kv.put(b"a", b"")
        with pytikv.deadline(3) if is_ambient else contextlib.nullcontext():
            error, took_s = await scene.attempt(kv.put(b"a", VALUE))
        assert isinstance(error, pytikv.DeadlineExceeded)
        assert took_s == pytest.approx(3, abs=0.1)

    play(script)


def test_a_transfer_that_stalls_times_out(play, client_bytes):
    async def script(scene):
        kv = await scene.connect(rpc_timeout=RPC_TIMEOUT_S)
        await kv.put(b"a", b"")
        scene.rt.call_at(scene.now + 2, lambda: scene.world.pause(store_name(1)))
        error, took_s = await scene.attempt(kv.put(b"a", VALUE))
        assert isinstance(error, pytikv.DeadlineExceeded)
        assert 2 < took_s <= 2 + RPC_TIMEOUT_S

    play(script)
