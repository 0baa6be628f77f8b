"""Busy tasks leave the event loop to others, however many they are."""

import asyncio

import pytest

import pytikv


@pytest.mark.parametrize("tasks", [1, 8])
def test_busy_tasks_share_a_turn(tasks: int) -> None:
    async def body() -> int:
        done = longest = 0
        async with await pytikv.AsyncRawClient.connect("embedded://:memory:") as kv:

            async def work(key: bytes) -> None:
                nonlocal done
                for _ in range(2000):
                    await kv.put(key, b"v")
                    done += 1

            busy = [asyncio.create_task(work(b"%d" % number)) for number in range(tasks)]
            while not all(task.done() for task in busy):
                before = done
                await asyncio.sleep(0)
                longest = max(longest, done - before)
            await asyncio.gather(*busy)
        return longest

    assert 0 < asyncio.run(body()) <= 520
