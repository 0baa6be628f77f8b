"""Decides from PD's responses whether a cluster is ready: every store is Up, every region has its replicas. Pure."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from pytikv.cluster.members import Member

type Cut = Collection[frozenset[int]]


def store_of(member: Member, stores: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the entry of a store in the response of PD's endpoint `stores`, or None."""
    shown = (entry["store"] for entry in stores.get("stores") or ())
    return next((store for store in shown if store["address"] == member.address), None)


def missing_stores(members: Iterable[Member], stores: Mapping[str, Any], started: Mapping[str, float]) -> str | None:
    """Return why `members` are not ready, or None if all have reported to PD since they were `started`."""
    for member in members:
        store = store_of(member, stores)
        if store is None:
            return f"{member.name} has not joined the cluster yet"
        # PD reports whole seconds. An older start time means that PD has not heard from the restarted store.
        if store.get("start_timestamp", 0) < int(started.get(member.name, 0)):
            return f"{member.name} has not reported to PD since its start"
        if store["state_name"] != "Up":
            return f"{member.name} is {store['state_name']}"
    return None


def serving_voters(region: Mapping[str, Any], running: Collection[int], cut: Cut = frozenset()) -> set[int]:
    """Return the stores that can reach a majority of a region's voters, and so can elect or follow a leader.

    `running`: the ids of the running stores. `cut`: pairs of stores that are disconnected from each other.
    """
    voters = _voters(region)
    up = [store for store in voters if store in running]
    return {one for one in up if sum(frozenset((one, other)) not in cut for other in up) * 2 > len(voters)}


def leader_of(region: Mapping[str, Any], running: Collection[int], cut: Cut = frozenset()) -> int | None:
    """Return the store that leads a region, or None if PD does not know yet that another one must be elected."""
    leader = region.get("leader", {}).get("store_id")
    return leader if leader in serving_voters(region, running, cut) else None


def has_gap(regions: Collection[Mapping[str, Any]]) -> bool:
    """Return whether some keys are in none of PD's regions."""
    return not regions or {one["start_key"] for one in regions} != {one["end_key"] for one in regions}


def missing_replicas(
    regions: Mapping[str, Any], wanted: int, running: Collection[int], cut: Cut = frozenset()
) -> str | None:
    """Return which region has too few replicas or no leader, or None if all are complete.

    `wanted`: the number of replicas of a region. Ignores replicas that cannot reach a majority of their region, because
    they cannot catch up.
    """
    shown = regions.get("regions") or ()
    if not shown:
        return "there are no regions yet"
    for region in shown:
        serving = serving_voters(region, running, cut)
        if not serving:
            continue
        if leader_of(region, running, cut) is None:
            return f"region {region['id']} has no leader"
        if len(_voters(region)) < wanted:
            return f"region {region['id']} has {len(_voters(region))} of {wanted} replicas"
        if any(peer["store_id"] in serving for peer in region.get("pending_peers", ())):
            return f"a replica of region {region['id']} is behind"
    return None


def can_catch_up(store_id: int, regions: Mapping[str, Any], running: Collection[int], cut: Cut) -> bool:
    """Return whether a store can reach a majority of each of its regions."""
    of_store = (region for region in regions.get("regions") or () if store_id in _voters(region))
    return all(store_id in serving_voters(region, running, cut) for region in of_store)


def _voters(region: Mapping[str, Any]) -> list[int]:
    # While a real PD moves a replica, the voters are called IncomingVoter and DemotingVoter.
    return [peer["store_id"] for peer in region.get("peers", ()) if peer.get("role_name") != "Learner"]
