import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from pytikv.rt.aio import AioRuntime
from pytikv.server.serve import ServeConfig, Server

ANY = "127.0.0.1:0"


@pytest.fixture
def running() -> Callable[..., None]:
    """Run `body(running)` with a server. Keyword arguments are options of `ServeConfig`."""

    from tests.support import metric_endpoints

    def run(body: Callable[[metric_endpoints.Running], Awaitable[None]], **options: Any) -> None:
        async def main() -> None:
            rt = AioRuntime()
            server = Server(
                rt, ServeConfig(**{"addr": ANY, "pd_addr": ANY, "status_addr": ANY, **options}), splits_keyspaces=False
            )
            await server.start()
            try:
                await body(metric_endpoints.Running(server))
            finally:
                await server.stop()
                await rt.close()

        asyncio.run(asyncio.wait_for(main(), 60))

    return run
