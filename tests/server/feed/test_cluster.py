"""The change feed of stores with Raft, in virtual time."""

import dataclasses

import pytest

from pytikv.codec import memcomparable
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import pdpb_pb2 as pdpb
from tests.simulation.cluster_simulation import ClusterTxnRun
from tests.simulation.txn_workload import TxnRunOptions
from tests.support.feed_calls import FeedCall, Writer, errors_of, registration, resolved_of, told

INITIALIZED = ("INITIALIZED", b"", b"", b"")


class Stores(ClusterTxnRun):
    """Three stores with one region. The test replaces the clients and the faults."""

    def __init__(self, test):
        super().__init__(0, TxnRunOptions(api_version="1"))
        self._test = test

    async def _main(self):
        self.rt = self.world.process("main")
        self.start_servers()
        await self.cluster.settle(self.rt)
        for server in self.cluster.servers.values():
            server.feeds.settings = dataclasses.replace(server.feeds.settings, min_ts_interval_s=0.1)
        self.db = await self.connect(self.rt)
        await self._test(self)
        await self.db.close()

    def leader(self):
        return max(self.cluster.leaders(), key=lambda led: led[1].node.raft.term)

    async def watch(self, server=None, checkpoint_ts=0):
        leader, peer = self.leader()
        call = await FeedCall.open(self.rt, f"{(server or leader).rt.name}:20160")
        call.send(registration(leader._pd.cluster_id, peer.region, checkpoint_ts))
        await call.read(0.5)
        return call

    async def put(self, key, value):
        async with self.db.begin() as txn:
            await txn.put(key, value)

    async def command(self, run):
        """Run single commands at the leader, and wait until they are applied."""
        await self.db.snapshot().get(b"lease")
        (server, peer), ts = self.leader(), await self.db.current_timestamp()
        result = run(Writer(peer.serving.service.store.txn, lambda: ts))
        server.raft.wake(peer)
        await self.rt.sleep(0.1)
        return result


def in_cluster(test):
    def run():
        error = Stores(test).play()
        if error is not None:
            raise error

    run.__doc__ = test.__doc__
    return run


def error_of(call):
    return call.messages[-1].events[0].error


@pytest.mark.long
@in_cluster
async def test_a_subscription_follows_the_leader(stores):
    """The steps and the rows are those of the recording s17."""
    call, (server, peer) = await stores.watch(), stores.leader()
    await stores.put(b"a", b"1")
    follower = next(other for other in stores.cluster.servers.values() if other is not server)
    assert error_of(await stores.watch(follower)).not_leader.leader.id == peer.meta.id
    start_ts, _ = await stores.command(lambda writer: writer.prewrite([(b"a", b"2")]))
    await call.read()
    server.rt.call_soon(lambda: server.admin.transfer_leader(peer))
    await call.read(1.0)
    assert told(call.messages) == [INITIALIZED, ("COMMITTED", b"a", b"1", b""), ("PREWRITE", b"a", b"2", b"1")]
    assert (errors_of(call.messages), peer.tap) == ([(1, "not_leader")], None)

    call = await stores.watch(checkpoint_ts=resolved_of(call.messages)[-1])
    assert set(resolved_of(call.messages)) == {start_ts}
    commit_ts = await stores.command(lambda writer: writer.commit([b"a"], start_ts))
    await call.read(0.5)
    assert told(call.messages) == [("PREWRITE", b"a", b"2", b"1"), INITIALIZED, ("COMMIT", b"a", b"2", b"")]
    assert resolved_of(call.messages)[-1] > commit_ts


@pytest.mark.long
@in_cluster
async def test_a_leader_that_is_cut_off_resolves_nothing_that_its_successor_commits(stores):
    call, (server, peer) = await stores.watch(), stores.leader()
    # Without ticks the old leader never steps down, like a leader that has paused.
    peer.node.tick = lambda: None
    server.raft.receive = lambda message: None
    stores.cluster.delay_messages(server.rt.name, 60.0)
    while stores.leader()[1] is peer:
        await call.read()
    later_ts = await stores.db.current_timestamp()
    await call.read(5.0)
    assert peer.is_leader
    assert resolved_of(call.messages)[-1] < later_ts
    late = await stores.watch(server)
    await late.read(3.0)
    assert errors_of(late.messages) == [(1, "server_is_busy")]


@pytest.mark.long
@in_cluster
async def test_a_split_names_the_new_regions(stores):
    call = await stores.watch()
    stores.cluster.split(memcomparable.encode(b"m"))
    await call.read(1.0)
    borders = [region.start_key for region in error_of(call).epoch_not_match.current_regions]
    assert borders == [b"", memcomparable.encode(b"m")]


@in_cluster
async def test_a_change_of_members_does_not_disturb_a_subscription(stores):
    call, (server, peer) = await stores.watch(), stores.leader()
    conf_ver = peer.conf_ver
    follower = next(one for one in peer.region.peers if one.id != peer.meta.id)
    change = pdpb.ChangePeer(peer=follower, change_type=eraftpb.RemoveNode)
    stores.spawn(server.rt, server.admin.change_peer(peer, change), name="remove")
    for value in (b"1", b"2"):
        await stores.put(b"a", value)
        await stores.cluster.settle(stores.rt)
    await call.read()
    assert peer.conf_ver > conf_ver
    assert (len(told(call.messages)), errors_of(call.messages)) == (3, [])


@in_cluster
async def test_a_removed_replica_ends_its_subscriptions(stores):
    call, (server, peer) = await stores.watch(), stores.leader()
    server.raft.delete(peer, peer.region.region_epoch)
    await call.read()
    assert errors_of(call.messages) == [(1, "region_not_found")]


@pytest.mark.long
@in_cluster
async def test_an_idle_region_resolves_and_hibernates_again_after_its_watcher(stores):
    server, peer = stores.leader()
    await stores.rt.sleep(3.0)
    assert not server.raft._activity.awake()
    call = await stores.watch()
    await call.read(2.0)
    now_ts = await stores.db.current_timestamp()
    assert resolved_of(await call.read(0.5))[-1] > now_ts
    await call.channel.close()
    await stores.rt.sleep(3.0)
    assert (server.raft._activity.awake(), peer.tap) == ([], None)


@in_cluster
async def test_a_destroyed_range_frees_the_resolved_timestamp(stores):
    """UnsafeDestroyRange does not pass the Raft log."""
    call = await stores.watch()
    start_ts, _ = await stores.command(lambda writer: writer.prewrite([(b"a", b"1")]))
    assert resolved_of(await call.read())[-1] == start_ts
    request = kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"a", end_key=b"b").SerializeToString()
    await call.channel.unary("/tikvpb.Tikv/UnsafeDestroyRange", request, deadline=stores.rt.now() + 1)
    assert resolved_of(await call.read())[-1] > start_ts


@in_cluster
async def test_raw_puts_of_api_v1_give_no_rows(stores):
    """They pass the same tap here, and end a real TiKV (recording s23)."""
    call, (server, peer) = await stores.watch(), stores.leader()
    for cf in ("default", "lock", "write"):
        peer.serving.service.store.raw.batch_put([(b"ab", b"P"), (b"user_00000001", b"P")], cf=cf)
    server.raft.wake(peer)
    await stores.put(b"record_1", b"1")
    await call.read()
    assert (told(call.messages), errors_of(call.messages)) == ([INITIALIZED, ("COMMITTED", b"record_1", b"1", b"")], [])
