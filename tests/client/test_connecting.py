"""What an asyncio client's `connect` returns can be awaited, entered, or made a task."""

import asyncio

import pytest

import pytikv

pytestmark = pytest.mark.python_version

URL = "embedded://:memory:"


@pytest.mark.parametrize("cls", [pytikv.AsyncRawClient, pytikv.AsyncTransactionClient])
def test_async_with_closes_the_client(cls: type[pytikv.AsyncRawClient]) -> None:
    async def main() -> None:
        async with cls.connect(URL) as client:
            assert repr(client).endswith("open>")
        assert repr(client).endswith("closed>")
        with pytest.raises(ValueError, match="the program"):
            async with cls.connect(URL) as client:
                raise ValueError("the program")
        assert repr(client).endswith("closed>")

    asyncio.run(main())


def test_await_and_tasks() -> None:
    async def main() -> None:
        async with await pytikv.AsyncRawClient.connect(URL) as kv:
            assert await kv.get(b"k") is None
        tasks = [asyncio.create_task(pytikv.AsyncRawClient.connect(URL)), pytikv.AsyncRawClient.connect(URL)]
        for client in await asyncio.gather(*tasks):
            await client.close()
        await (await asyncio.wait_for(pytikv.AsyncRawClient.connect(URL), 10)).close()

    asyncio.run(main())


def test_errors_are_raised_when_the_client_connects() -> None:
    async def main() -> None:
        connecting = pytikv.AsyncRawClient.connect("nonsense://")
        with pytest.raises(pytikv.ConfigError, match="nonsense"):
            async with connecting:
                pass

    asyncio.run(main())


def test_a_cancelled_task_stops_connecting() -> None:
    async def main() -> None:
        task = asyncio.create_task(pytikv.AsyncRawClient.connect(URL))
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


def test_a_forgotten_await_warns() -> None:
    connecting = pytikv.AsyncRawClient.connect(URL)
    with pytest.warns(RuntimeWarning, match="never awaited"):
        del connecting
