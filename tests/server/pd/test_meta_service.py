"""Settings by key (`MetaStorage`): the responses are those of a real PD."""

import asyncio
import json
import random

import pytest

from pytikv.proto import meta_storagepb_pb2 as metastorage
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import HISTORY, Compacted
from pytikv.wire.errors import RpcError, Status

SERVICE = "/meta_storagepb.MetaStorage/"


async def call(calls, name: str, **fields):
    request = getattr(metastorage, f"{name}Request")(**fields)
    data = await calls.channel.unary(SERVICE + name, request.SerializeToString(), deadline=calls.deadline)
    return getattr(metastorage, f"{name}Response").FromString(data)


class Watch:
    def __init__(self, calls, **fields) -> None:
        self.deadline = calls.deadline
        self.stream = calls.channel.stream(SERVICE + "Watch", deadline=self.deadline)
        self.stream.send(metastorage.WatchRequest(**fields).SerializeToString())
        self.stream.end()

    async def next(self):
        data = await self.stream.recv(self.deadline)
        assert data is not None
        return metastorage.WatchResponse.FromString(data)


def test_clients_find_the_configuration_of_resource_control(with_server):
    async def body(calls):
        found = await call(calls, "Get", key=b"resource_group/controller")
        assert found.header.cluster_id == calls.server.pd.cluster_id
        config = json.loads(found.kvs[0].value)
        assert config["ltb-max-wait-duration"] == "30s"
        assert config["request-unit"]["read-cost-per-byte"] == 0.0000152587890625
        await call(calls, "Put", key=b"resource_group/controller", value=b"{}")
        assert (await call(calls, "Get", key=b"resource_group/controller")).kvs[0].value == b"{}"

    with_server(body)


def test_pairs_and_their_errors(with_server):
    async def body(calls):
        first = await call(calls, "Put", key=b"x/1", value=b"a", prev_kv=True)
        again = await call(calls, "Put", key=b"x/1", value=b"b", prev_kv=True)
        await call(calls, "Put", key=b"x/2", value=b"c")
        assert again.header.revision == first.header.revision + 1
        assert (first.HasField("prev_kv"), again.prev_kv) == (False, metastorage.KeyValue(key=b"x/1", value=b"a"))
        page = await call(calls, "Get", key=b"x/", range_end=b"x0", limit=1)
        assert (page.kvs, page.more, page.count) == ([metastorage.KeyValue(key=b"x/1", value=b"b")], True, 2)
        assert [pair.key for pair in (await call(calls, "Get", key=b"x/2", range_end=b"\0")).kvs] == [b"x/2"]
        assert not (await call(calls, "Get", key=b"x/")).kvs
        gone = await call(calls, "Delete", key=b"x/1", prev_kv=True)
        none = await call(calls, "Delete", key=b"x/1", prev_kv=True)
        assert ([pair.value for pair in gone.prev_kvs], len(none.prev_kvs)) == ([b"b"], 0)
        assert none.header.revision == gone.header.revision
        for name, fields, text in (
            ("Get", {}, "etcdserver: key is not provided"),
            ("Put", {"value": b"x"}, "etcdserver: key is not provided"),
            ("Put", {"key": b"x", "lease": 77}, "etcdserver: requested lease not found"),
            ("Put", {"key": b"x", "value": bytes(3 << 19)}, "etcdserver: request is too large"),
            ("Get", {"key": b"x", "revision": 1 << 40}, "etcdserver: mvcc: required revision is a future revision"),
            ("Get", {"key": b"x", "revision": 1}, "etcdserver: mvcc: required revision has been compacted"),
        ):
            refused = (await call(calls, name, **fields)).header.error
            assert (refused.type, refused.message) == (metastorage.UNKNOWN, text)

    with_server(body)


def test_a_watch_shows_changes_of_resource_groups(with_server):
    async def body(calls):
        prefix = {"key": b"resource_group/settings", "range_end": b"resource_group/settingt"}
        known = await call(calls, "Get", **prefix)
        assert [pair.key for pair in known.kvs] == [b"resource_group/settings/default"]
        watch = Watch(calls, **prefix, start_revision=known.header.revision, prev_kv=True)
        groups = calls.server.pd.resource_groups
        group = rmpb.ResourceGroup(name="a", mode=rmpb.RUMode, r_u_settings=rmpb.GroupRequestUnitSettings())
        await asyncio.to_thread(groups.add, group)
        [added] = (await watch.next()).events
        assert (added.type, added.kv.version) == (metastorage.Event.PUT, 1)
        assert rmpb.ResourceGroup.FromString(added.kv.value).name == "a"
        await call(calls, "Put", key=b"other", value=b"1")
        group.priority = 3
        await asyncio.to_thread(groups.modify, group)
        [changed] = (await watch.next()).events
        assert (changed.kv.version, changed.prev_kv.value) == (2, added.kv.value)
        assert changed.kv.create_revision == added.kv.mod_revision
        await asyncio.to_thread(groups.delete, 0xFFFFFFFF, "a")
        answer = await watch.next()
        assert answer.header.revision == changed.kv.mod_revision + 1
        assert answer.events[0].type == metastorage.Event.DELETE
        assert answer.events[0].kv == metastorage.KeyValue(
            key=b"resource_group/settings/a", mod_revision=answer.header.revision
        )
        late = Watch(calls, key=b"resource_group/settings/a", start_revision=added.kv.mod_revision)
        assert [event.kv.version for event in (await late.next()).events] == [1, 2, 0]
        old = Watch(calls, key=b"a", start_revision=1 if known.header.revision > 1 else -1)
        assert (await old.next()).header.error.type == metastorage.DATA_COMPACTED
        with pytest.raises(RpcError) as error:
            await old.stream.recv(calls.deadline)
        assert error.value.status == Status.UNKNOWN

    with_server(body)


def test_the_global_configuration(with_server):
    async def body(calls):
        async def store(*items: pdpb.GlobalConfigItem, path: str = "/global/config/") -> None:
            request = pdpb.StoreGlobalConfigRequest(changes=items, config_path=path)
            data = await calls.channel.unary(
                "/pdpb.PD/StoreGlobalConfig", request.SerializeToString(), deadline=calls.deadline
            )
            assert data == b""

        async def load(*names: str) -> pdpb.LoadGlobalConfigResponse:
            request = pdpb.LoadGlobalConfigRequest(names=names).SerializeToString()
            data = await calls.channel.unary("/pdpb.PD/LoadGlobalConfig", request, deadline=calls.deadline)
            return pdpb.LoadGlobalConfigResponse.FromString(data)

        item = pdpb.GlobalConfigItem
        start = (await load()).revision
        watch = calls.channel.stream("/pdpb.PD/WatchGlobalConfig", deadline=calls.deadline)
        watch.send(pdpb.WatchGlobalConfigRequest(revision=start).SerializeToString())
        await store(item(name="a", value="1"), path="")
        await store(item(name="b", payload=b"2"))
        assert list((await load()).items) == [
            item(name="/global/config/a", payload=b"1"),
            item(name="/global/config/b", payload=b"2"),
        ]
        missing = pdpb.Error(type=pdpb.GLOBAL_CONFIG_NOT_FOUND, message="key z not found")
        assert list((await load("b", "z")).items) == [item(name="b", payload=b"2"), item(name="z", error=missing)]
        await store(item(name="a", kind=pdpb.DELETE))
        changes: list[pdpb.GlobalConfigItem] = []
        while len(changes) < 3:
            changes += pdpb.WatchGlobalConfigResponse.FromString(await watch.recv(calls.deadline)).changes
        assert changes[2] == item(name="/global/config/a", payload=b"1", kind=pdpb.DELETE)
        with pytest.raises(RpcError, match='global config path "my/path" is not allowed') as error:
            await store(path="my/path")
        assert error.value.status == Status.INVALID_ARGUMENT

    with_server(body)


def test_values_and_revisions_survive_a_restart():
    engine = MemoryEngine()

    def start() -> PdServer:
        return PdServer(EngineMeta(engine), time=lambda: 1e9, getrandbits=random.Random(1).getrandbits)

    values = start().values
    for number in range(HISTORY + 5):
        values.put(b"k", b"%d" % number)
    assert len(values.since(values.revision - HISTORY + 1)) == HISTORY
    with pytest.raises(Compacted):
        values.since(values.revision - HISTORY)
    after = start().values
    assert after.revision > values.revision
    assert after.get(b"k")[0].value == b"%d" % (HISTORY + 4)
    assert after.since(after.revision) == []
    # This client has not seen the last change before the restart.
    with pytest.raises(Compacted):
        after.since(values.revision)
