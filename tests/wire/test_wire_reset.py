"""A connection with an unanswered request ends with a reset, so that the kernel does not deliver the request later."""

import socket

import pytest

from pytikv.wire.channel import ChannelConfig
from pytikv.wire.errors import RpcError
from tests.support.windows import IS_WINDOWS
from tests.wire.channels import run_on

REQUESTS = {
    "command": lambda channel, deadline: channel.batch(1, b"write", deadline),
    "unary": lambda channel, deadline: channel.unary(b"/t/write", b"", deadline=deadline),
}


def is_reset_by(kind, body, config=None):
    """Run `body` against a server that never responds, and return whether the server saw a reset."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        run_on(kind, listener.getsockname()[1], body, config=config)
        try:
            connection, _ = listener.accept()
        except OSError:
            # Windows reports the reset already here.
            assert IS_WINDOWS
            return True
        with connection:
            connection.settimeout(60)
            try:
                while connection.recv(1 << 16):
                    pass
            except ConnectionResetError:
                return True
    return False


async def time_out(rt, channel, name):
    with pytest.raises(RpcError, match="DEADLINE_EXCEEDED"):
        await REQUESTS[name](channel, rt.now() + 0.2)


@pytest.mark.parametrize("kind", ["caller", "aio"])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_connection_is_reset_after_a_timeout(kind, name):
    async def body(rt, channel):
        await time_out(rt, channel, name)
        assert channel.usable
        await channel.close()

    assert is_reset_by(kind, body)


@pytest.mark.parametrize("kind", ["caller", "aio"])
def test_other_connections_are_closed_normally(kind):
    assert not is_reset_by(kind, lambda rt, channel: channel.close())


@pytest.mark.parametrize("name", REQUESTS)
def test_a_blocking_call_leaves_no_silent_connection_to_other_calls(name):
    async def body(rt, channel):
        await time_out(rt, channel, name)
        assert not channel.usable

    assert is_reset_by("caller", body, ChannelConfig(given_up_after=0.0))
