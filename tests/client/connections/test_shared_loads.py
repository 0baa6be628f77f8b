"""Callers that share a request do not share the mistakes of the caller that sent it."""

import asyncio

import pytest

from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.errors import InvalidArgument, ServerError
from pytikv.rt.aio import AioRuntime


@pytest.mark.parametrize(("error", "is_shared"), [(InvalidArgument("mine"), False), (ServerError("ours"), True)])
def test_errors_of_the_first_caller(error: Exception, is_shared: bool) -> None:
    async def main() -> None:
        rt = AioRuntime()
        loads, begun, joined = SharedLoads(rt, "loading"), asyncio.Event(), asyncio.Event()

        async def fail() -> int:
            begun.set()
            await joined.wait()
            raise error

        async def succeed() -> int:
            return 5

        first = asyncio.create_task(loads.run("key", fail, rt.now() + 30))
        await begun.wait()
        second = asyncio.create_task(loads.run("key", succeed, rt.now() + 30))
        await asyncio.sleep(0)
        assert loads.waiting == 2
        joined.set()
        results = await asyncio.gather(first, second, return_exceptions=True)
        assert type(results[0]) is type(error)
        assert type(results[1]) is type(error) if is_shared else results[1] == 5
        await rt.close()

    asyncio.run(main())
