"""Two clients of one simulated server, and the options of each commit protocol."""

from pytikv import AsyncTransactionClient
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import World

PROTOCOLS = {
    "1PC": {},
    "async commit": {"one_pc": False},
    "2PC": {"one_pc": False, "async_commit": False},
    "pessimistic": {"pessimistic": True},
    "pipelined": {"pipelined": True, "isolation": "SI"},
}


def simulated(test):
    """Run `test(rt, one, other)` with two connections to a server."""

    async def main(world):
        addresses = {"pd_addr": "main:2379", "addr": "main:20160", "status_addr": "main:20180"}
        server = Server(world.process("main"), ServeConfig(**addresses, insecure=True, sync=False))
        await server.start()
        clients = [await AsyncTransactionClient._open(server.rt, "tikv://main:2379", {}) for _ in range(2)]
        try:
            await test(server.rt, *clients)
        finally:
            for client in clients:
                await client.close()
            await server.stop()

    with World(1) as world:
        world.run(main(world), 1000)
