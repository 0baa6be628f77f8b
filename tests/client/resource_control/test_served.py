"""Resource groups with a PD server: groups are created, requests wait, and consumption is reported."""

from collections.abc import Iterator

import pytest

import pytikv
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.resource_control import controller
from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.rt.caller import CallerRuntime
from tests.support.serving import Serving

SERVICE = b"/resource_manager.ResourceManager/"


class Groups:
    """PD's RPCs for resource groups."""

    def __init__(self, address: str) -> None:
        self.rt = CallerRuntime()
        self.address = address
        self.pool = ConnectionPool(self.rt)

    def call(self, method: bytes, request: bytes) -> bytes:
        async def send() -> bytes:
            deadline = self.rt.now() + 5.0
            channel = await self.pool.channel(self.address, deadline)
            return await channel.unary(SERVICE + method, request, deadline=deadline)

        return self.rt.run(send())

    def add(
        self, name: str, fill_rate: int, burst: int = 0, priority: int = 8, *, keyspace_id: int | None = None
    ) -> None:
        group = rmpb.ResourceGroup(name=name, mode=rmpb.RUMode, priority=priority)
        if keyspace_id is not None:
            group.keyspace_id.value = keyspace_id
        group.r_u_settings.r_u.settings.fill_rate = fill_rate
        group.r_u_settings.r_u.settings.burst_limit = burst
        self.call(b"AddResourceGroup", rmpb.PutResourceGroupRequest(group=group).SerializeToString())

    def consumed(self, name: str) -> rmpb.Consumption:
        request = rmpb.GetResourceGroupRequest(resource_group_name=name, with_ru_stats=True)
        data = self.call(b"GetResourceGroup", request.SerializeToString())
        return rmpb.GetResourceGroupResponse.FromString(data).group.RUStats

    def close(self) -> None:
        self.rt.run(self.pool.close())
        self.rt.close()


@pytest.fixture
def server_and_groups() -> Iterator[tuple[str, Groups]]:
    with Serving() as server:
        groups = Groups(server.url.removeprefix("tikv://"))
        try:
            yield server.url, groups
        finally:
            groups.close()


def put_all(kv: pytikv.RawClient, count: int) -> None:
    for n in range(count):
        kv.put(b"p%d" % n, b"v")


def test_requests_are_held_to_their_group(
    server_and_groups: tuple[str, Groups], monkeypatch: pytest.MonkeyPatch
) -> None:
    url, groups = server_and_groups
    groups.add("plenty", 1_000_000)
    groups.add("poor", 1)
    with pytikv.RawClient.connect(url, resource_control=True, resource_group="plenty") as kv:
        for n in range(20):
            kv.put(b"k%d" % n, b"v")
        assert kv.get(b"k1") == b"v"
        poor = kv.with_options(resource_group="poor")
        with monkeypatch.context() as patch:
            patch.setattr(controller, "_MAX_WAIT_S", 0.01)
            patch.setattr(controller, "_PATIENCE_S", 0.05)
            with pytest.raises(pytikv.Overloaded, match="resource group 'poor' has no request units left"):
                # Each write costs 1.7 request units, and the group gets one a second.
                put_all(poor, 50)
        with pytikv.context(resource_group="plenty"):
            # The other group pays for this read.
            assert poor.get(b"k1") == b"v"
        unknown = kv.with_options(resource_group="nobody")
        with pytest.raises(pytikv.ConfigError, match="nobody"):
            unknown.get(b"k1")
        assert kv.with_options(resource_group="").get(b"k1") == b"v"


@pytest.mark.long
def test_groups_of_a_keyspace_come_before_those_of_none() -> None:
    """PD 9 has separate groups for each keyspace."""
    with Serving("2") as server:
        groups = Groups(server.url.removeprefix("tikv://"))
        groups.add("own", 1_000_000, keyspace_id=0)
        groups.add("own", 1)
        groups.add("common", 1_000_000)
        try:
            with pytikv.RawClient.connect(server.url, resource_control=True) as kv:
                for name in ("own", "common"):
                    with pytikv.context(resource_group=name):
                        put_all(kv, 50)
                with pytikv.context(resource_group="nobody"), pytest.raises(pytikv.ConfigError, match="nobody"):
                    kv.get(b"k")
                control = kv._core._backend._cluster.resource_control
                found = {name: group.meta.keyspace_id.value for name, group in control._groups.items()}
                assert found == {"own": 0, "common": NULL_KEYSPACE_ID}
        finally:
            groups.close()


@pytest.mark.long
def test_without_the_option_the_name_only_travels(server_and_groups: tuple[str, Groups]) -> None:
    url, groups = server_and_groups
    groups.add("poor", 1)
    names = []

    async def note_name(rpc, proceed):
        names.append(kvrpcpb.RawPutRequest.FromString(rpc.request).context.resource_control_context.resource_group_name)
        return await proceed(rpc)

    # The group pays for less than one write a second, so these would time out if the client enforced it.
    with pytikv.RawClient.connect(url, resource_group="poor", interceptors=[note_name]) as kv, pytikv.deadline(20):
        put_all(kv, 50)
    assert names == ["poor"] * 50


@pytest.mark.long
def test_groups_beyond_the_limit_are_not_cached(
    server_and_groups: tuple[str, Groups], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(controller, "_MAX_GROUPS", 2)
    url, groups = server_and_groups
    with pytikv.RawClient.connect(url, resource_control=True) as kv:
        for name in ("first", "second", "third", "fourth"):
            groups.add(name, 1000)
            with pytikv.context(resource_group=name):
                put_all(kv, 2)
        control = kv._core._backend._cluster.resource_control
        assert set(control._groups) == {"third", "fourth"}
        assert {name for name, group in control._groups.items() if group.penalties} == {"third", "fourth"}
