"""PD's responses that are not valid protobuf raise one of pytikv's errors."""

from typing import Any, cast

import pytest

from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.resource_control.controller import ResourceControl
from pytikv.errors import Outcome, ServerError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.wire.errors import RpcError

pytestmark = pytest.mark.protobuf_runtime


class Garbage:
    """Takes the place of a message, but is not valid protobuf."""

    header = pdpb.ResponseHeader()

    def SerializeToString(self) -> bytes:
        return b"\xff\xff"


def test_unary_calls(fakes, with_pd, monkeypatch) -> None:
    cluster = fakes.cluster()
    for method in ("_GetRegion", "_GetStore", "_ScanRegions"):
        monkeypatch.setattr(cluster.members[0], method, lambda data: Garbage())

    async def main(pd: Any, rt: Any) -> None:
        deadline = rt.now() + 5
        for call in (pd.get_region(b"k", deadline), pd.get_store(1, deadline), pd.scan_regions(b"", b"", 9, deadline)):
            with pytest.raises(ServerError, match="not valid protobuf") as caught:
                await call
            assert caught.value.outcome is Outcome.NOT_APPLIED

    with_pd(cluster.endpoints, main)


def test_timestamps(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd: Any, rt: Any) -> None:
        cluster.tso.script = lambda request: Garbage()
        with pytest.raises(ServerError, match="TsoResponse"):
            await pd.tso.get(rt.now() + 5)
        cluster.tso.script = None
        assert await pd.tso.get(rt.now() + 5)

    with_pd(cluster.endpoints, main)


class Pool:
    """A pool that is also its only channel."""

    idle_timeout_s = 60.0

    async def channel(self, address: str, deadline: float) -> Any:
        return self

    async def unary(self, path: bytes, request: bytes, *, deadline: float) -> bytes:
        return b"\xff\xff"


def test_health_checks(fake_rt) -> None:
    assert fake_rt.run(ConnectionPool.is_alive(cast("ConnectionPool", Pool()), "store:20160", 5.0)) is False


def test_a_resource_group(fake_rt) -> None:
    class Pd:
        async def leader(self, deadline: float) -> str:
            return "pd:2379"

    control: Any = ResourceControl(fake_rt, Pool(), Pd(), lambda region_id: 3)
    with pytest.raises(RpcError, match="GetResourceGroupResponse"):
        fake_rt.run(control._load("shop", 0, 5.0))
