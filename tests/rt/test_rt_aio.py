"""The runtime on asyncio: cases that only this loop has."""

import asyncio
import contextlib
import gc
import socket
from collections.abc import Callable
from typing import Any

import anyio
import pytest

from pytikv.rt.aio import AioRuntime, AioTransport


@pytest.mark.parametrize("turns_before", range(4))
def test_gather_ends_although_it_is_cancelled_in_every_turn(turns_before):
    """anyio, which Starlette uses, cancels a task again and again until the task leaves its cancel scope."""

    async def gather(scope):
        rt = AioRuntime()
        with scope:
            for _ in range(turns_before):
                await asyncio.sleep(0)
            await rt.gather(rt.sleep(60), rt.sleep(60))

    async def main():
        scope = anyio.CancelScope()
        task = asyncio.create_task(gather(scope))
        await asyncio.sleep(0)
        scope.cancel()
        await task
        return scope.cancelled_caught

    assert asyncio.run(main())


def test_a_failure_in_the_turn_of_a_cancellation_is_reported() -> None:
    complaints: list[dict[str, Any]] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, about: complaints.append(about))
        rt = AioRuntime()
        gate, waits = loop.create_future(), asyncio.Event()

        async def fails() -> None:
            waits.set()
            await gate
            raise KeyError("late")

        gathering = loop.create_task(rt.gather(fails()))
        await waits.wait()
        gate.set_result(None)
        gathering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await gathering
        await rt.close()

    asyncio.run(main())
    gc.collect()
    assert complaints == []


def test_a_turn_of_the_loop_reads_as_much_as_asyncio_would() -> None:
    """A loop that is busy with other tasks reads once in each turn, so smaller reads slow down large responses."""

    async def first_read(wrap: Callable[[Any], Any]) -> int:
        loop = asyncio.get_running_loop()
        size: asyncio.Future[int] = loop.create_future()

        class Reader(asyncio.Protocol):
            def data_received(self, data: bytes) -> None:
                if not size.done():
                    size.set_result(len(data))

        ours, theirs = socket.socketpair()
        with theirs:
            theirs.setblocking(False)
            theirs.send(bytes(1 << 20))
            transport, _ = await loop.create_connection(lambda: wrap(Reader()), sock=ours)
            with contextlib.closing(transport):
                return await size

    assert asyncio.run(first_read(AioTransport)) >= asyncio.run(first_read(lambda plain: plain))
