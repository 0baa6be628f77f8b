"""A reader does not end the commit of a live client, however long its writes queue on a link. Times are virtual."""

import pytest

import pytikv
from pytikv.testing.sim_network import Link, Network, SimTransport
from tests.simulation.fleet import URL, store_name
from tests.support.scenes import play

__all__ = ["play"]

PACKET_BYTES = 16_000
BYTES_PER_S = 250_000
MANY = [30_000] * 40


@pytest.fixture(autouse=True)
def slow_link(monkeypatch):
    """Limit the rate of each connection of the client."""
    send = SimTransport._send

    def cut(_, data):
        return [data[at : at + PACKET_BYTES] for at in range(0, len(data), PACKET_BYTES)]

    def send_slowly(transport, item):
        if transport.runtime.name == "client":
            size = sum(map(len, getattr(item, "args", ())))
            transport._last_arrival = max(transport._last_arrival, transport.network.world.now) + size / BYTES_PER_S
        send(transport, item)

    monkeypatch.setattr(Network, "cut", cut)
    monkeypatch.setattr(SimTransport, "_send", send_slowly)


CASES = {
    "many values": ([MANY], {}),
    "longer than any TTL": ([MANY * 5], {}),
    "a large primary": ([[1_200_000, 1]], {}),
    "large secondaries": ([[70_000, 1_200_000]], {}),
    "behind another commit": ([MANY, MANY], {}),
    "attempts time out": ([MANY * 2], {"rpc_timeout": 3}),
    "no connection is free": ([MANY], {"max_connections": 2}),
    "no slot is free": ([MANY], {"bulkhead": 4}),
}


@pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
@pytest.mark.parametrize("case", CASES)
def test_a_reader_waits_for_a_commit_on_a_slow_link(play, case, pessimistic):
    commits, options = CASES[case]

    async def script(scene):
        usual = {"timeout": 90, "rpc_timeout": 60}
        far = await pytikv.AsyncTransactionClient._open(scene.rt, URL, usual | options)
        scene.clients.append(far)
        reader = scene.world.process("reader")
        running = set(range(len(commits)))

        async def write(number):
            async with far.begin(pessimistic) as txn:
                await txn.get(b"checked")
                await txn.batch_put({b"%d %03d" % (number, at): bytes(size) for at, size in enumerate(commits[number])})
                await scene.rt.sleep(0.1 * (1 + number))
            running.remove(number)

        async def read(number):
            async with await pytikv.AsyncTransactionClient._open(reader, URL, usual) as near:
                while number in running:
                    await near.snapshot().get(b"%d 000" % number)
                    await reader.sleep(0.1)

        # The commit takes some round trips after its last prewrite, in which a reader can find the locks.
        for number in scene.fleet.numbers:
            scene.world.network.set_link(Link(0.2, 0.2), store_name(number), "client")
        for number in running:
            reader.spawn(read(number), name="read")
        began = scene.now
        await scene.rt.gather(*map(write, running))
        assert scene.now - began > 4

    play(script, api_version="2")
