"""Temporary and permanent refusals by PD: which member is asked next, and when the client gives up."""

from collections.abc import Callable
from typing import Any

import pytest

from pytikv.errors import ConfigError, Overloaded, RegionUnavailable, ServerError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.wire.errors import RpcError, Status
from tests.support.fake_pd import in_virtual_time

RATE_LIMIT = "[PD:server:ErrRateLimitExceeded]rate limit exceeded"


def refuse(cluster: Any, method: str, times: float, refusal: RpcError | pdpb.Error) -> None:
    """Let all members refuse a method `times` times, with a status or a header error."""
    left = [times]

    def wrap(answer: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
        def handle(data: bytes) -> Any:
            if left[0] <= 0:
                return answer(data)
            left[0] -= 1
            if isinstance(refusal, RpcError):
                raise refusal
            response = type(answer(data))()
            response.header.error.CopyFrom(refusal)
            return response

        return handle

    for member in cluster.members:
        setattr(member, "_" + method, wrap(getattr(member, "_" + method)))


@in_virtual_time
@pytest.mark.parametrize(
    "refusal",
    [
        pdpb.Error(type=pdpb.UNKNOWN, message=RATE_LIMIT),  # PD 7.5 to 8.5
        RpcError(Status.RESOURCE_EXHAUSTED, RATE_LIMIT),  # PD 9.0
        RpcError(Status.NOT_FOUND, "not found scheduling address"),
    ],
    ids=["in the header", "by status", "microservices"],
)
def test_a_leader_that_cannot_serve_now_is_asked_again(fakes, with_pd, refusal) -> None:
    cluster = fakes.cluster(2)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        looked = cluster.count("GetMembers")
        refuse(cluster, "GetRegion", 2, refusal)
        began = rt.now()
        assert (await pd.get_region(b"k", began + 5)).id == 1
        assert rt.now() - began > 0.05
        assert cluster.count("GetRegion") == 3
        # The client did not look for another leader.
        assert cluster.count("GetMembers") == looked

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_a_lasting_rate_limit_is_reported(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        refuse(cluster, "GetRegion", 1e9, RpcError(Status.RESOURCE_EXHAUSTED, RATE_LIMIT))
        with pytest.raises(Overloaded, match=r"PD refuses more requests.*rate limit exceeded") as failed:
            await pd.get_region(b"k", rt.now() + 0.4)
        assert failed.value.retryable

    with_pd(cluster.endpoints, main)


@in_virtual_time
@pytest.mark.parametrize(
    ("status", "text", "error"),
    [
        (Status.NOT_FOUND, "not found tso address", RegionUnavailable),
        (Status.RESOURCE_EXHAUSTED, "max count of concurrent tso proxy routines exceeded", Overloaded),
    ],
)
def test_timestamps_wait_for_their_service(fakes, with_pd, status, text, error) -> None:
    """PD runs as microservices, and the timestamp service changes its primary."""
    cluster = fakes.cluster(2)
    left = [3.0]

    def script(request: pdpb.TsoRequest) -> Any:
        left[0] -= 1
        if left[0] >= 0:
            return RpcError(status, text)
        cluster.tso.script = None
        return cluster.tso.answer(request, 7)

    async def main(pd, rt):
        looked = cluster.count("GetMembers")
        cluster.tso.script = script
        assert await pd.tso.get(rt.now() + 5) > 0
        assert cluster.count("GetMembers") == looked
        left[0] = 1e9
        cluster.tso.script = script
        with pytest.raises(error, match=text):
            await pd.tso.get(rt.now() + 0.4)

    with_pd(cluster.endpoints, main)


def test_a_removed_store_as_reported_by_pd_5(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        refuse(cluster, "GetStore", 1, RpcError(Status.UNKNOWN, "invalid store ID 9, not found"))
        assert await pd.get_store(9, rt.now() + 5) is None
        assert cluster.count("GetStore") == 1

    with_pd(cluster.endpoints, main)


@pytest.mark.parametrize(
    "text",
    [
        "region not found",
        "[PD:region:ErrRegionNotFound]region %v not found",  # PD 8.5, with the %v
        "[PD:scatter:ErrEmptyRegion]empty region",
    ],
)
def test_missing_objects_are_reported_at_once(fakes, with_pd, text) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        refuse(cluster, "GetRegion", 1e9, RpcError(Status.UNKNOWN, text))
        with pytest.raises(ServerError, match=text.rpartition("]")[2]):
            await pd.get_region(b"k", rt.now() + 5)
        assert cluster.count("GetRegion") == 1

    with_pd(cluster.endpoints, main)


def test_a_missing_region_is_confirmed_by_a_call(fakes, with_pd) -> None:
    """A new leader may respond on the stream before it knows all regions."""
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"m"), fakes.region(2, b"m", b"")]

    async def main(pd, rt):
        known = cluster.regions
        cluster.before_answer = lambda member, method: setattr(cluster, "regions", known)
        for look_up in (lambda until: pd.get_region(b"k", until), lambda until: pd.get_prev_region(b"x", until)):
            cluster.regions = []
            assert (await look_up(rt.now() + 5)).id == 1
        assert cluster.count("QueryRegion") == 2

    with_pd(cluster.endpoints, main, use_query_region=True)


@in_virtual_time
@pytest.mark.parametrize(
    ("refusal", "match"),
    [
        (RpcError(Status.UNAUTHENTICATED, "no token"), "refuses this client.*no token"),
        (RpcError(Status.PERMISSION_DENIED, "CN not allowed"), "refuses this client.*CN not allowed"),
        (RpcError(Status.UNIMPLEMENTED, ""), "is not PD"),
    ],
)
def test_connecting_ends_at_once(fakes, with_pd, refusal, match) -> None:
    cluster = fakes.cluster(2)
    refuse(cluster, "GetMembers", 1e9, refusal)

    async def main(pd, rt):
        began = rt.now()
        with pytest.raises(ConfigError, match=match):
            await pd.connect(began + 5)
        assert rt.now() - began < 2

    with_pd(cluster.endpoints, main, connect=False)
