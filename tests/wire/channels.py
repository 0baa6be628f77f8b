"""Runs a coroutine with a client channel, on a given kind of runtime."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

from pytikv.rt.aio import AioRuntime
from pytikv.rt.caller import CallerRuntime
from pytikv.wire.channel import ChannelConfig, ClientChannel

Body = Callable[[Any, ClientChannel], Coroutine[Any, Any, Any]]


def run_on(kind: str, port: int, body: Body, tls: Any = None, config: ChannelConfig | None = None) -> Any:
    """Run `body(rt, channel)` with an unconnected channel."""

    async def scenario(rt: Any) -> Any:
        channel = ClientChannel(rt, address=f"127.0.0.1:{port}", config=config)
        try:
            await channel.connect("127.0.0.1", port, rt.now() + 100, tls)
            return await body(rt, channel)
        finally:
            channel.abort("the test is over")

    if kind == "caller":
        with contextlib.closing(CallerRuntime()) as rt:
            return rt.run(scenario(rt))

    async def main() -> Any:
        rt = AioRuntime()
        try:
            return await scenario(rt)
        finally:
            await rt.close()
            await asyncio.sleep(0.01)

    return asyncio.run(main())
