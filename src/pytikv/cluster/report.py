"""Reports the state of a running cluster: its processes, and its stores and regions according to PD."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from pytikv.cluster.endpoints import Pages, add_leaders
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import Description
from pytikv.cluster.members import Member
from pytikv.cluster.readiness import missing_replicas, store_of


@dataclasses.dataclass(frozen=True, slots=True)
class ServerReport:
    """The state of a server's process, and for a store also PD's information."""

    name: str
    state: str
    address: str
    status_address: str
    pid: int
    store_id: int | None = None
    pd_state: str = ""
    leaders: int = 0
    regions: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class Report:
    """The state of a cluster. `problems` is empty if there are none."""

    name: str
    url: str
    servers: tuple[ServerReport, ...]
    regions: int
    problems: tuple[str, ...]


def report(description: Description) -> Report:
    """Return the state of a cluster. If PD is down, only the state of the processes is known."""
    pages, addresses = Pages(description.certificates), description.pd_addresses
    problems = [f"{one.name} is {one.state}" for one in description.members if one.state != "running"]
    problems += description.faults
    try:
        stores, regions = pages.pd(addresses, "stores"), pages.pd(addresses, "regions")
        wanted = min(pages.pd(addresses, "config/replicate")["max-replicas"], stores["count"])
    except ClusterError as error:
        return Report(description.name, description.url, _servers(description, {}), 0, (*problems, str(error)))
    servers = _servers(description, stores)
    up = {one.store_id for one in servers if one.store_id is not None and one.pd_state == "Up"}
    problems += [
        f"PD sees {one.name} as {one.pd_state}" if one.pd_state else f"PD does not know {one.name}"
        for one in servers
        if not one.name.startswith("pd") and one.pd_state != "Up"
    ]
    ids = {one.name: one.store_id for one in servers if one.store_id is not None}
    add_leaders(regions.get("regions") or (), description, ids)
    lacking = missing_replicas(regions, wanted, up)
    return Report(description.name, description.url, servers, regions["count"], (*problems, *filter(None, [lacking])))


def _servers(description: Description, stores: Mapping[str, Any]) -> tuple[ServerReport, ...]:
    return tuple(_server(member, stores) for member in description.members)


def _server(member: Member, stores: Mapping[str, Any]) -> ServerReport:
    process = member.name, member.state, member.address, member.second, member.pid
    store = None if member.is_pd else store_of(member, stores)
    if store is None:
        return ServerReport(*process)
    status = next(one["status"] for one in stores["stores"] if one["store"] is store)
    leaders, regions = status.get("leader_count", 0), status.get("region_count", 0)
    return ServerReport(*process, store["id"], store["state_name"], leaders, regions)
