"""The scenarios on real PD and TiKV, in `make test-tikv`. This shows that the recordings hold for that version."""

import asyncio
import contextlib

import pytest

from pytikv.client.regions.features import Feature
from pytikv.cluster import LocalCluster
from pytikv.testing.real_stores import wait_for_first_splits
from tests.conformance.conformance_clusters import ShiftedRuntime, external
from tests.conformance.conformance_runner import Runner, load
from tests.support.older_tikv import Later

pytestmark = pytest.mark.real_server

RECORDED = [scenario for area, scenario in load() if area != "from_source"]
# At these intervals a store raises its largest served timestamp by itself, which changes the results of async commit.
QUIET = {"cdc": {"min-ts-interval": "1h"}, "resolved-ts": {"advance-ts-interval": "1h"}}
FIELDS_SINCE_9 = [
    "error.txn_lock_not_found",
    *(f"info.writes.*.{name}" for name in ("has_overlapped_rollback", "has_gc_fence", "gc_fence")),
]
"""The scenarios were recorded on 9.0. Earlier versions lack these fields of responses."""
RULES_SINCE_9 = {"pd-gc-order": "an older PD lets the GC safe point pass that of transactions"}
REQUIRED = {"pipelined": Feature.PIPELINED, "cluster_id": Later("8.0.0", "a check of the cluster's id")}
"""The features behind the words in a scenario's `requires`."""
NAMED = {
    "mismatch_peer_id": Later("7.4.0", "a check of the peer's id"),
    "for_update_ts_constraints": Feature.FORCE_LOCK,
    "PD.BatchScanRegions": Later("8.2.0", "BatchScanRegions"),
}
"""The features behind the calls and fields in a scenario's steps."""


def needs_of(scenario):
    """Return the marks for the later features that a scenario uses."""
    features = [REQUIRED[word] for word in scenario["requires"] if word in REQUIRED]
    features += [feature for name, feature in NAMED.items() if name in str(scenario["steps"])]
    listed = [str(step.get("response")) for step in scenario["steps"] if step.get("rpc") == "KvScanLock"]
    if any("PessimisticLock" in locks for locks in listed):
        features.append(Feature.LISTED_PESSIMISTIC_LOCKS)
    return [pytest.mark.needs(feature) for feature in features]


CASES = [
    pytest.param(scenario, transport, id=f"{scenario['name']}-{transport}", marks=needs_of(scenario))
    for scenario in RECORDED
    for transport in (["unary"] if "pd" in scenario["requires"] else ["unary", "batch"])
]


@pytest.fixture(autouse=True)
def sound():
    """Replace the check of our own stores' records."""


@pytest.fixture(scope="module")
def cluster_of(real_binaries):
    """Return the running cluster of an API version. The scenarios share it, because each has its own keys."""
    with contextlib.ExitStack() as stack:
        clusters = {}

        def of(api):
            if api not in clusters:
                cluster = LocalCluster(1, api.removeprefix("v"), real_binaries, store_config=QUIET)
                clusters[api] = stack.enter_context(cluster)
                wait_for_first_splits(cluster)
            return clusters[api]

        yield of


@pytest.fixture(scope="module")
def last_bases():
    """PD's clock moves in steps of 50 ms, so two quick scenarios would otherwise get the same timestamps."""
    return {}


def is_before_9(cluster):
    (store,) = cluster.launcher.pd("stores")["stores"]
    return int(store["store"]["version"].partition(".")[0]) < 9


@pytest.mark.parametrize(("scenario", "transport"), CASES)
def test_on_real_tikv(cluster_of, last_bases, scenario, transport):
    cluster = cluster_of(scenario["api"])
    addresses = cluster.pd.address, cluster.stores[0].address
    is_older = is_before_9(cluster)
    if is_older:
        scenario = scenario | {"ignore": [*scenario.get("ignore", []), *FIELDS_SINCE_9]}

    async def main():
        rt = ShiftedRuntime()
        try:
            async with external(rt, addresses, batch=transport == "batch") as wire:
                runner = Runner(wire, last_bases.get(cluster, 0))
                # A split or an election also raises that timestamp, which spoils a scenario at the present.
                for _ in range(3 if scenario.get("clock") == "now" else 1):
                    if not (differences := await runner.play(scenario)):
                        break
                last_bases[cluster] = runner.last_base_ms
                return differences
        finally:
            await rt.close()

    differences = asyncio.run(asyncio.wait_for(main(), 60))
    assert cluster.watch() == []
    if scenario["name"] in RULES_SINCE_9 and is_older:
        assert differences, "this version has the recorded result too"
        pytest.xfail(RULES_SINCE_9[scenario["name"]])
    assert differences == []
