"""Our server sends the rows that a real TiKV sent for the same writes and requests.

The recordings that are not played here: raw data (s11), a change of the leader (s17, see
`tests/server/feed/test_cluster.py`), and the faults of TiKV with API v1 (s22, s23), which our server does not have.
"""

from collections import defaultdict

import pytest

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.feed_calls import mutation, play
from tests.support.recorded_feeds import NAMES, load, to_bytes

PLAYED = [name for name in NAMES if name[:3] not in ("s11", "s17", "s22", "s23")]
PREFIX = b"x\0\0\0"
UNKNOWN_REGION = 999
GC_RAN_AT_S = 10.0
"""In s16, TiKV removed the old versions this long after the start."""


class Replay:
    """Repeats the writes and requests of a recording. Each recorded timestamp gets one of our PD at its first use."""

    def __init__(self, scene, recording):
        self.scene, self.recording = scene, recording
        self.ours = {0: 0, 1: 1}
        self.calls = {}
        self.safe_point = self.stuck_at = 0
        self.first_request = recording.messages("request")[0]

    def ts(self, recorded):
        if recorded not in self.ours:
            self.ours[recorded] = self.scene.ts()
        return self.ours[recorded]

    async def run(self):
        """Return the steps that were played. Our server never merges regions."""
        for number, step in enumerate(self.recording.steps):
            if step.facts.get("write") == "merge":
                return self.recording.steps[:number]
            if step.kind == "open":
                headers = list(step.facts["headers"].items())
                self.calls[step.stream] = await self.scene.open(step.facts["open"], headers)
            elif step.kind == "request":
                if self.safe_point and step.at > GC_RAN_AT_S:
                    self.scene.txn.gc_step(self.safe_point)
                self.calls[step.stream].send(self.translated(step.message))
            elif step.kind == "write":
                getattr(self, step.facts["write"].split()[0].rstrip(":").replace("-", "_"))(step.facts)
            for call in self.calls.values():
                await call.read()
            if step.kind == "answer" and step.message.HasField("resolved_ts"):
                self.check_resolved(step)
        return self.recording.steps

    def translated(self, recorded):
        request = cdcpb.ChangeDataRequest()
        request.CopyFrom(recorded)
        request.checkpoint_ts = self.ts(recorded.checkpoint_ts)
        if recorded.header.cluster_id == self.first_request.header.cluster_id:
            request.header.cluster_id = self.scene.store.cluster_id
        if recorded.region_id not in (0, UNKNOWN_REGION):
            region = self.scene.store.regions.search(recorded.start_key)
            is_old = recorded.region_epoch.version < self.first_request.region_epoch.version
            request.region_id, request.region_epoch.version = region.id, region.version - is_old
        return request

    def check_resolved(self, step):
        """A lock holds our resolved timestamp where it held TiKV's. Otherwise ours is above all writes."""
        recorded, name = step.message.resolved_ts, self.recording.name[:3]
        # The recording of the pipelined transaction does not say when it wrote.
        if name == "s10":
            return
        sent = [message.resolved_ts for message in self.calls[step.stream].messages if message.resolved_ts.ts]
        last = [one.ts for one in sent if one.request_id == recorded.request_id][-1]
        if recorded.ts in self.ours and name == "s20":
            # The feed has missed the end of a lock. Ours had passed the lock's start before the replay wrote it.
            self.stuck_at = self.stuck_at or last
            assert self.ours[recorded.ts] <= last <= self.stuck_at
        elif recorded.ts in self.ours:
            assert last == self.ours[recorded.ts]
        else:
            assert last > max(self.ours.values())

    # --- the writes, by the first word of their description -----------------------------------------------------------

    def transaction(self, facts):
        scene, options, start_ts = self.scene, facts["options"], self.ts(facts["start_ts"])
        mutations = [_mutation(*op) for op in facts["ops"]]
        keys = [one.key for one in mutations]
        fields = {"try_one_pc": options.get("one_pc", True), "txn_source": options.get("txn_source", 0)}
        if options.get("async_commit", True):
            fields |= {"use_async_commit": True, "secondaries": keys[1:], "min_commit_ts": scene.ts()}
        if options.get("pessimistic"):
            self.lock(keys, start_ts)
            fields |= {"for_update_ts": start_ts, "pessimistic_actions": ["DO_PESSIMISTIC_CHECK"] * len(keys)}
        response = scene.prewrite(mutations, start_ts, **fields)[1]
        commit_ts = response.one_pc_commit_ts or scene.commit(keys, start_ts, response.min_commit_ts)
        self.ours[facts["commit_ts"]] = commit_ts

    def lock(self, keys, ts):
        mutations = [kvrpcpb.Mutation(op="PessimisticLock", key=key) for key in keys]
        request = kvrpcpb.PessimisticLockRequest(
            mutations=mutations, primary_lock=keys[0], start_version=ts, for_update_ts=ts, lock_ttl=3000
        )
        self.scene.execute("KvPessimisticLock", request)

    def pessimistic(self, facts):
        keys, ts = [PREFIX + b"s05_a"], self.scene.ts()
        self.lock(keys, ts)
        request = kvrpcpb.PessimisticRollbackRequest(keys=keys, start_version=ts, for_update_ts=ts)
        self.scene.execute("KVPessimisticRollback", request)

    def prewrite(self, facts):
        mutations = [
            kvrpcpb.Mutation(op=op, key=to_bytes(key), value=to_bytes(value)) for op, key, value in facts["mutations"]
        ]
        self.last_lock = mutations[0].key, self.scene.prewrite(mutations, self.ts(facts["start_ts"]))[0]

    def commit(self, facts):
        self.scene.commit(map(to_bytes, facts["keys"]), self.ts(facts["start_ts"]), self.ts(facts["commit_ts"]))

    def rollback(self, facts):
        self.scene.rollback(map(to_bytes, facts["keys"]), self.ts(facts["start_ts"]))

    def heartbeat(self, facts):
        key, start_ts = self.last_lock
        request = kvrpcpb.TxnHeartBeatRequest(primary_lock=key, start_version=start_ts, advise_lock_ttl=30_000)
        self.scene.execute("KvTxnHeartBeat", request)

    def check_txn_status(self, facts, current_ts=None):
        (key, start_ts), now = self.last_lock, self.scene.ts()
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=key, lock_ts=start_ts, caller_start_ts=now, current_ts=current_ts or now
        )
        self.scene.execute("KvCheckTxnStatus", request)

    def resolve_locks(self, facts):
        self.check_txn_status(facts, current_ts=2**64 - 1)

    a = resolve_locks  # "a reader meets the lock"

    def pipelined(self, facts):
        """The step "committed" follows, with the timestamps."""

    def committed(self, facts):
        start_ts, primary = self.ts(facts["start_ts"]), PREFIX + b"s10_a"
        keys = {}
        # The keys of each flush are those of the recorded rows.
        flushes = [{b"a": b"v0", b"b0": b"w", b"c": None}, {b"a": b"v1", b"b1": b"w", b"c": None}]
        for generation, changes in enumerate([*flushes, {b"a": b"v2", b"b2": b"w", b"c": None}], 1):
            mutations = [mutation(PREFIX + b"s10_" + key, value) for key, value in changes.items()]
            keys |= dict.fromkeys(one.key for one in mutations)
            request = kvrpcpb.FlushRequest(
                mutations=mutations,
                primary_key=primary,
                start_ts=start_ts,
                min_commit_ts=start_ts + 1,
                generation=generation,
                lock_ttl=3000,
            )
            self.scene.execute("KvFlush", request)
        self.scene.commit(keys, start_ts, self.ts(facts["commit_ts"]))

    def split(self, facts):
        self.scene.split(to_bytes(facts["at_key"]))

    def gc(self, facts):
        self.safe_point = self.scene.ts()

    def delete_range(self, facts):
        start, middle, end = (PREFIX + b"s6b_" + last for last in (b"a", b"b", b"c"))
        self.scene.execute("KvDeleteRange", kvrpcpb.DeleteRangeRequest(start_key=middle, end_key=end))
        self.scene.execute("UnsafeDestroyRange", kvrpcpb.UnsafeDestroyRangeRequest(start_key=start, end_key=middle))


def _mutation(op, key, value=None):
    if op == "lock_keys":
        return kvrpcpb.Mutation(op="Lock", key=to_bytes(key[0]))
    return mutation(to_bytes(key), None if value is None else to_bytes(value))


def by_key(streams, ours=None):
    """Return the rows and errors of each subscription and key, in order. The keys of a write have no order."""
    found = defaultdict(list)
    for stream, message in streams:
        for event in message.events:
            if event.HasField("error"):
                found[stream, event.request_id, b""].append(event.error.ListFields()[0][0].name)
            for recorded in event.entries.entries:
                row = cdcpb.Event.Row()
                row.CopyFrom(recorded)
                if ours is not None:
                    row.start_ts, row.commit_ts = ours[row.start_ts], ours[row.commit_ts]
                if row.type != cdcpb.Event.UNKNOWN:
                    found[stream, event.request_id, row.key].append(row)
    return found


@pytest.mark.parametrize("name", PLAYED)
def test_the_same_writes_give_the_same_rows(name):
    async def test(scene):
        replay = Replay(scene, load(name))
        steps = await replay.run()
        expected = by_key([(step.stream, step.message) for step in steps if step.kind == "answer"], replay.ours)
        got = by_key((stream, message) for stream, call in replay.calls.items() for message in call.messages)
        # In s07 TiKV's scan was slowed down, so that later writes overtook it.
        if name.startswith("s07"):
            for rows in [*expected.values(), *got.values()]:
                rows.sort(key=lambda row: (row.start_ts, row.type))
        assert got == expected

    play(test, "2")


def test_a_scan_has_the_order_of_tikv():
    async def test(scene):
        replay = Replay(scene, load("s06"))
        await replay.run()

        def order(messages):
            rows = [row for message in messages for event in message.events for row in event.entries.entries]
            return [(row.type, row.key, row.value) for row in rows]

        assert order(replay.calls[0].messages) == order(replay.recording.messages("answer"))

    play(test, "2")
