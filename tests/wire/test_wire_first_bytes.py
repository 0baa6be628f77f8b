"""The first bytes of a connection: their order, and connections that end within the server's first frame."""

import pytest

import pytikv
from pytikv.rt.shared import SharedFuture
from pytikv.wire.channel import ClientChannel
from pytikv.wire.diagnose import may_be_http2
from pytikv.wire.http2.frames import PREFACE
from tests.support.runtimes import Harness

SETTINGS = b"\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x64"


@pytest.mark.parametrize("length", range(len(SETTINGS) + 1))
def test_every_part_of_a_settings_frame_may_be_http2(length: int) -> None:
    """Requests were sent with the preface and may have been executed: their outcome is unknown."""
    assert may_be_http2(SETTINGS[:length])


@pytest.mark.parametrize("first", [b"H", b"HTTP/1.1 400", b"\x15\x03\x01", b"\x16", b"\x00\x00\x06\x01", b"SSH-2.0"])
def test_other_protocols_are_not(first: bytes) -> None:
    assert not may_be_http2(first)


class Greeter:
    """A server that sends its SETTINGS at once, as TiKV does, and reports the first bytes that it gets."""

    def __init__(self, first: SharedFuture[bytes]) -> None:
        self.first = first

    def connection_made(self, transport) -> None:
        transport.write(SETTINGS)

    def data_received(self, data: bytes) -> None:
        self.first.set_result(bytes(data))

    def connection_lost(self, error) -> None:
        pass

    def writable(self) -> None:
        pass


@pytest.mark.parametrize("kind", ["aio", "uvloop", "sim"])
def test_the_preface_comes_first_although_the_server_spoke_before_connect_returned(kind: str, monkeypatch) -> None:
    first: SharedFuture[bytes] = SharedFuture()

    async def scenario(rt, host, port):
        channel, connect = ClientChannel(rt, address=f"{host}:{port}"), type(rt).connect

        async def connect_late(*args, **options):
            transport = await connect(*args, **options)
            while not channel.engine.settings_seen:
                await rt.sleep(0.001)
            return transport

        monkeypatch.setattr(type(rt), "connect", connect_late)
        await channel.connect(host, port, rt.now() + 30)
        try:
            return await rt.wait(first, rt.now() + 30)
        finally:
            channel.abort("the test is over")

    assert Harness(kind).run(scenario, server=lambda: Greeter(first)).startswith(PREFACE)


def test_no_new_connection_is_lost_on_uvloop(new_place, monkeypatch) -> None:
    """On uvloop, the first bytes of real TiKV often arrive before `connect` returns. Retries would hide a loss."""
    lost, connection_lost = [], ClientChannel.connection_lost

    def note(channel, error):
        lost.append(channel.in_flight)
        connection_lost(channel, error)

    async def main(url):
        for _ in range(10):
            async with pytikv.AsyncRawClient.connect(url) as kv:
                await kv.get(b"k")

    monkeypatch.setattr(ClientChannel, "connection_lost", note)
    pytest.importorskip("uvloop").run(main(new_place("served v2").url))
    assert not any(lost)
