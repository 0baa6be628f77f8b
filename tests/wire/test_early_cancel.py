"""A call that is cancelled together with its request."""

import asyncio

from pytikv.rt.aio import AioRuntime
from pytikv.wire.channel import ClientChannel
from pytikv.wire.server import ServerConnection, Unary
from tests.support.waiting import until_async


def test_its_handler_still_cleans_up():
    ended = []

    async def main():
        rt = AioRuntime()

        async def handle(request, info):
            try:
                await rt.sleep(60)
            finally:
                ended.append(request)

        listener = await rt.listen("127.0.0.1", 0, lambda: ServerConnection(rt, {b"/a/B": Unary(handle)}))
        channel = ClientChannel(rt, address="server")
        await channel.connect("127.0.0.1", listener.port, rt.now() + 20)
        # The request and the reset leave in one write.
        stream = channel.stream(b"/a/B", deadline=None)
        stream.send(b"1")
        stream.end()
        stream.cancel()
        await until_async(lambda: ended)
        await channel.close()
        await listener.close()
        await rt.close()

    asyncio.run(main())
    assert ended == [b"1"]
