"""A bare client of the change feed, and a simulated server to which a test writes with single commands."""

import contextlib

from pytikv.codec import memcomparable
from pytikv.codec.address import split_address
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.config import ServeConfig
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.serve import Server
from pytikv.testing.sim import World
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from tests.simulation.disk import Disk

INTERVAL_S = 0.1
MULTIPLEXED = [("features", "stream-multiplexing")]


def registration(cluster_id, region, checkpoint_ts=0, start=b"", end=b"\xff", request_id=1, **fields):
    """Return a request for the wire keys from `start` to `end` in a region."""
    return cdcpb.ChangeDataRequest(
        header=cdcpb.Header(cluster_id=cluster_id, ticdc_version=fields.pop("version", "8.5.0")),
        region_id=region.id,
        region_epoch=region.region_epoch,
        checkpoint_ts=checkpoint_ts,
        start_key=memcomparable.encode(start),
        end_key=memcomparable.encode(end),
        request_id=request_id,
        **fields,
    )


class FeedCall:
    """One stream. `messages` has what `read` has got so far."""

    def __init__(self, rt, channel, stream):
        self.rt, self.channel, self.stream = rt, channel, stream
        self.messages = []

    @classmethod
    async def open(cls, rt, address, method="EventFeedV2", metadata=MULTIPLEXED):
        channel = ClientChannel(rt, address=address)
        await channel.connect(*split_address(address), rt.now() + 5, None)
        return cls(rt, channel, channel.stream(f"/cdcpb.ChangeData/{method}", deadline=None, metadata=metadata))

    def send(self, request):
        self.stream.send(request.SerializeToString())

    async def next(self, deadline):
        """Return the next message, or None at `deadline`. Raises RpcError."""
        try:
            data = await self.stream.recv(deadline)
        except RpcError as error:
            if error.status != Status.DEADLINE_EXCEEDED:
                raise
            return None
        assert data is not None, "the stream has ended"
        return cdcpb.ChangeDataEvent.FromString(data)

    async def read(self, seconds=2.5 * INTERVAL_S):
        """Return the messages of the next seconds."""
        deadline, new = self.rt.now() + seconds, []
        while (message := await self.next(deadline)) is not None:
            new.append(message)
        self.messages += new
        return new


def rows_of(messages, request_id=None):
    events = [event for message in messages for event in message.events if request_id in (None, event.request_id)]
    return [row for event in events for row in event.entries.entries]


def told(messages, request_id=None):
    """Return the type, key, value and old value of each row."""
    name = cdcpb.Event.LogType.Name
    return [(name(row.type), row.key, row.value, row.old_value) for row in rows_of(messages, request_id)]


def errors_of(messages):
    """Return the request and the name of each error."""
    events = [event for message in messages for event in message.events if event.HasField("error")]
    return [(event.request_id, event.error.ListFields()[0][0].name) for event in events]


def resolved_of(messages):
    return [message.resolved_ts.ts for message in messages if message.HasField("resolved_ts")]


class Writer:
    """Single transactional commands. A change is a pair of a wire key and a value, or None to delete."""

    def __init__(self, txn, get_ts):
        self.txn, self.ts = txn, get_ts

    def execute(self, name, request):
        response = self.txn.execute(name, request).response
        assert not {"error", "errors"} & {field.name for field, _ in response.ListFields()}, response
        return response

    def prewrite(self, changes, start_ts=None, *, txn_source=0, **fields):
        """Return the start_ts and the response. `changes` may also have mutations."""
        start_ts = start_ts or self.ts()
        mutations = [change if isinstance(change, kvrpcpb.Mutation) else mutation(*change) for change in changes]
        request = kvrpcpb.PrewriteRequest(
            context=kvrpcpb.Context(txn_source=txn_source),
            mutations=mutations,
            primary_lock=mutations[0].key,
            start_version=start_ts,
            lock_ttl=3000,
            **fields,
        )
        return start_ts, self.execute("KvPrewrite", request)

    def commit(self, keys, start_ts, commit_ts=None):
        commit_ts = commit_ts or self.ts()
        self.execute("KvCommit", kvrpcpb.CommitRequest(keys=keys, start_version=start_ts, commit_version=commit_ts))
        return commit_ts

    def rollback(self, keys, start_ts):
        self.execute("KvBatchRollback", kvrpcpb.BatchRollbackRequest(keys=keys, start_version=start_ts))

    def put(self, *changes):
        """Commit in one phase, and return the commit_ts."""
        return self.prewrite(changes, try_one_pc=True)[1].one_pc_commit_ts


def mutation(key, value):
    return kvrpcpb.Mutation(op=kvrpcpb.Op.Del if value is None else kvrpcpb.Op.Put, key=key, value=value)


class Scene(Writer):
    """A server and its watchers, in one simulated process."""

    def __init__(self, rt, server):
        super().__init__(server.store.txn, lambda: int(server.pd.get_ts()))
        self.rt, self.server, self.store, self.hub = rt, server, server.store, server.feeds
        self.calls = []

    async def open(self, *arguments):
        self.calls.append(await FeedCall.open(self.rt, "server:20160", *arguments))
        return self.calls[-1]

    def region(self, key=b""):
        return self.store.regions.search(memcomparable.encode(key))

    def request(self, checkpoint_ts=0, start=b"", end=b"\xff", request_id=1, **fields):
        region = self.region(start).meta
        return registration(self.store.cluster_id, region, checkpoint_ts, start, end, request_id, **fields)

    async def watch(self, *arguments, **fields):
        """Subscribe on a new stream, and read up to INITIALIZED and the first resolved timestamps."""
        call = await self.open()
        call.send(self.request(*arguments, **fields))
        await call.read()
        return call

    def split(self, key):
        self.store.split(self.region(key), [memcomparable.encode(key)])


def play(test, api_version="1", **settings):
    """Run `await test(scene)` in virtual time. Afterwards the server must have forgotten all subscriptions."""
    config = ServeConfig(
        pd_addr="server:2379",
        addr="server:20160",
        status_addr="server:20180",
        insecure=True,
        api_version=api_version,
        feed=FeedSettings(min_ts_interval_s=INTERVAL_S, **settings),
    )

    async def main():
        rt = world.process("server")
        server = Server(rt, config, engine=Disk(), splits_keyspaces=False)
        await server.start()
        scene = Scene(rt, server)
        await test(scene)
        for call in scene.calls:
            with contextlib.suppress(RpcError):
                await call.channel.close()
        await rt.sleep(1.0)
        assert (scene.txn.runner.tap, scene.hub.queues, scene.hub.queued_bytes) == (None, {}, 0)
        assert not scene.hub.scanning
        await server.stop()

    with World(0) as world:
        world.run(main(), process="server")
