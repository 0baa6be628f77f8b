"""A server that gets API v1 only because that is the default says what it lacks."""

import asyncio

import pytest

from pytikv.rt.aio import AioRuntime
from pytikv.server.serve import ServeConfig, Server

pytestmark = pytest.mark.own_server("the log of our server")


@pytest.fixture
def warnings_of(caplog):
    async def start_and_stop(options):
        rt = AioRuntime()
        addresses = dict.fromkeys(("addr", "pd_addr", "status_addr"), "127.0.0.1:0")
        server = Server(rt, ServeConfig(**addresses, **options))
        await server.start()
        await server.stop()
        await rt.close()

    def warnings_of(**options):
        caplog.clear()
        asyncio.run(start_and_stop(options))
        return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]

    return warnings_of


def test_only_the_first_start_warns_and_the_remedy_comes_first(warnings_of, tmp_path):
    (warning,) = warnings_of(path=str(tmp_path))
    assert warning.startswith("add --api-version 2 for TTLs, watches and keyspaces")
    assert warnings_of(path=str(tmp_path)) == []


@pytest.mark.parametrize("options", [{"api_version": "1"}, {"api_version": "2"}, {"keyspaces": ("shop",)}])
def test_a_chosen_version_gets_no_warning(warnings_of, options):
    assert warnings_of(**options) == []
