"""A store forwards calls with the metadata `tikv-forwarded-host`."""

import pytest

from pytikv.codec.address import split_address
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.server.services.forwarding import Forwarder
from pytikv.testing.sim import World
from pytikv.wire.batch_commands import BATCH_COMMANDS_PATH
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import ServerConnection, StreamHandler, Streaming, Unary
from tests.support import served_stores

GET = b"/tikvpb.Tikv/RawGet"
PUT = b"/tikvpb.Tikv/RawPut"
SAFE_TS = b"/tikvpb.Tikv/GetStoreSafeTS"
PORT = 20160


def to(address):
    return (("tikv-forwarded-host", address),)


TO_FAR = to(f"far:{PORT}")


class Echo(StreamHandler):
    def __init__(self, name, stream):
        self.name, self.stream = name, stream

    def on_message(self, message):
        if message == b"unknown":
            raise RpcError(Status.UNIMPLEMENTED, "unknown command")
        self.stream.send(self.name + b" " + message)

    def on_half_close(self):
        self.stream.finish()


def refuse(request, info):
    raise RpcError(Status.INVALID_ARGUMENT, "another cluster")


def start_store(rt):
    """Start a server that responds with its name."""
    name = rt.name.encode()
    named = Unary(lambda request, info: name + b" " + request)
    routes = {GET: named, SAFE_TS: named, PUT: Unary(refuse), BATCH_COMMANDS_PATH: Streaming(lambda s: Echo(name, s))}
    served = Forwarder(rt, None).around(routes)
    rt.world.network.bind(rt, rt.name, PORT, lambda: ServerConnection(rt, served))


def simulate(test):
    """Run `test(world, channel, deadline)`. The channel leads to the store "near"."""
    with World(1) as world:
        for name in ("near", "far"):
            start_store(world.process(name))

        async def main():
            rt = world.process("main")
            channel = ClientChannel(rt, address="near")
            await channel.connect("near", PORT, rt.now() + 1)
            await test(world, channel, rt.now() + 60)

        world.run(main())


async def status_of(call):
    with pytest.raises(RpcError) as caught:
        await call
    assert not caught.value.not_processed
    return caught.value.status


def test_a_unary_call_gets_the_response_or_the_status_of_the_target():
    async def test(world, channel, deadline):
        assert await channel.unary(GET, b"a", deadline=deadline, metadata=TO_FAR) == b"far a"
        assert await channel.unary(GET, b"a", deadline=deadline) == b"near a"
        assert await channel.unary(GET, b"a", deadline=deadline, metadata=to("")) == b"near a"
        assert await status_of(channel.unary(PUT, b"", deadline=deadline, metadata=TO_FAR)) == Status.INVALID_ARGUMENT

    simulate(test)


def test_a_call_to_the_store_itself_is_never_forwarded():
    async def test(world, channel, deadline):
        assert await channel.unary(SAFE_TS, b"a", deadline=deadline, metadata=TO_FAR) == b"near a"

    simulate(test)


def test_a_stream_is_forwarded_in_order_until_its_end():
    async def test(world, channel, deadline):
        stream = channel.stream(BATCH_COMMANDS_PATH, deadline=None, metadata=TO_FAR)
        stream.send(b"1")
        stream.send(b"2")
        assert await stream.recv(deadline) == b"far 1"
        stream.send(b"3")
        stream.end()
        assert [await stream.recv(deadline) for _ in range(3)] == [b"far 2", b"far 3", None]

    simulate(test)


@pytest.mark.parametrize("silent", [False, True])
def test_calls_are_cancelled_while_the_target_is_down(silent):
    async def test(world, channel, deadline):
        stream = channel.stream(BATCH_COMMANDS_PATH, deadline=None, metadata=TO_FAR)
        assert await stream.ask(b"1", deadline) == b"far 1"
        world.crash("far", silent=silent)
        assert await status_of(stream.ask(b"2", deadline)) == Status.CANCELLED
        began = channel.rt.now()
        assert await status_of(channel.unary(GET, b"", deadline=deadline, metadata=TO_FAR)) == Status.CANCELLED
        assert channel.rt.now() - began == pytest.approx(3.0, abs=0.1)
        start_store(world.restart("far"))
        assert await channel.unary(GET, b"a", deadline=deadline, metadata=TO_FAR) == b"far a"

    simulate(test)


def test_the_status_of_a_forwarded_stream_is_not_passed_on():
    async def test(world, channel, deadline):
        stream = channel.stream(BATCH_COMMANDS_PATH, deadline=None, metadata=TO_FAR)
        assert await status_of(stream.ask(b"unknown", deadline)) == Status.CANCELLED

    simulate(test)


def test_a_target_that_is_no_address_cancels_the_call():
    async def test(world, channel, deadline):
        assert await status_of(channel.unary(GET, b"", deadline=deadline, metadata=to("far"))) == Status.CANCELLED

    simulate(test)


@pytest.mark.long
def test_a_follower_of_a_cluster_forwards_to_the_leader(tmp_path):
    async def test(cluster):
        ((leader, peer),) = cluster.leaders()
        follower = next(store for store in cluster.stores if store is not leader)
        context = kvrpcpb.Context(region_id=peer.region_id, region_epoch=peer.region.region_epoch)
        context.peer.CopyFrom(next(one for one in peer.region.peers if one.store_id == leader.store_id))
        put = kvrpcpb.RawPutRequest(context=context, key=b"a", value=b"1").SerializeToString()
        get = tikvpb.BatchCommandsRequest(request_ids=[1])
        get.requests.add(RawGet=kvrpcpb.RawGetRequest(context=context, key=b"a"))
        deadline = follower.rt.now() + 60
        channel = ClientChannel(follower.rt, address=follower.address)
        await channel.connect(*split_address(follower.address), deadline)
        try:
            direct = await channel.unary(PUT, put, deadline=deadline)
            forwarded = await channel.unary(PUT, put, deadline=deadline, metadata=to(leader.address))
            stream = channel.stream(BATCH_COMMANDS_PATH, deadline=None, metadata=to(leader.address))
            response = await stream.ask(get.SerializeToString(), deadline)
        finally:
            await channel.close()
        assert kvrpcpb.RawPutResponse.FromString(direct).HasField("region_error")
        assert not kvrpcpb.RawPutResponse.FromString(forwarded).HasField("region_error")
        assert tikvpb.BatchCommandsResponse.FromString(response).responses[0].RawGet.value == b"1"

    served_stores.run(test, tmp_path)
