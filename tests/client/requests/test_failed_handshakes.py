"""A failed handshake with a former leader does not hide the new leader. Times are virtual."""

import ssl

import pytest

from pytikv import ConnectionFailed
from pytikv.wire.client_connection import ClientConnection
from pytikv.wire.diagnose import explain_connect_error
from tests.simulation.fleet import store_name
from tests.support.scenes import play

__all__ = ["play"]

HANG_UPS = [ConnectionResetError, BrokenPipeError, EOFError, ssl.SSLEOFError, ssl.SSLZeroReturnError]


def bad_certificate():
    error = ssl.SSLCertVerificationError()
    error.verify_message = "certificate has expired"
    return error


async def client_of_failing_store(scene, monkeypatch, make_error):
    """Return a client that knows store 1 as a leader, and whose handshakes with that store now fail."""
    kv = await scene.connect()
    await kv.put(b"a", b"v")
    connect = ClientConnection.connect

    async def handshake(channel, host, *rest):
        if host == store_name(1) and channel.rt is scene.rt:
            raise explain_connect_error(channel.address, make_error(), tls=True)
        await connect(channel, host, *rest)

    monkeypatch.setattr(ClientConnection, "connect", handshake)
    scene.world.network.break_connections("client", store_name(1))
    await scene.rt.sleep(0.1)
    return kv


@pytest.mark.parametrize("kind", HANG_UPS)
def test_a_call_waits_for_the_election_if_a_proxy_hangs_up(play, monkeypatch, kind):
    async def script(scene):
        kv = await client_of_failing_store(scene, monkeypatch, kind)
        scene.rt.call_at(scene.now + 3, lambda: scene.fleet.lead(b"a", 2))
        value, took_s = await scene.attempt(kv.get(b"a"))
        assert value == b"v"
        assert 3 < took_s < 5

    play(script)


def test_a_bad_certificate_fails_calls_only_while_its_store_leads(play, monkeypatch):
    async def script(scene):
        kv = await client_of_failing_store(scene, monkeypatch, bad_certificate)
        error, took_s = await scene.attempt(kv.get(b"a"))
        assert isinstance(error, ConnectionFailed)
        assert "certificate has expired" in str(error)
        assert took_s < 0.1
        scene.fleet.lead(b"a", 2)
        assert await kv.get(b"a") == b"v"

    play(script)
