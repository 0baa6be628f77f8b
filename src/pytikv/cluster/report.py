"""Reports the state of a running cluster: its processes, and its stores and regions according to PD."""

import asyncio
import dataclasses
import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from pytikv.client.regions.leader_probe import Channel, probe_leader
from pytikv.cluster.certificates import certificate_files
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import ClusterFile
from pytikv.cluster.members import Member
from pytikv.cluster.readiness import missing_replicas, store_of
from pytikv.codec.address import split_address
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import TLS, load_client_tls
from pytikv.types import Peer, Region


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


def report(description: ClusterFile) -> Report:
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


def _servers(description: ClusterFile, stores: Mapping[str, Any]) -> tuple[ServerReport, ...]:
    return tuple(_server(member, stores) for member in description.members)


def _server(member: Member, stores: Mapping[str, Any]) -> ServerReport:
    process = member.name, member.state, member.address, member.second, member.pid
    store = None if member.is_pd else store_of(member, stores)
    if store is None:
        return ServerReport(*process)
    status = next(one["status"] for one in stores["stores"] if one["store"] is store)
    leaders, regions = status.get("leader_count", 0), status.get("region_count", 0)
    return ServerReport(*process, store["id"], store["state_name"], leaders, regions)


# --- endpoints --------------------------------------------------------------------------------------------------------
# Asks PD and the stores of a local cluster for their state.

_TIMEOUT_S = 3.0
_NO_LEADER = "ErrRedirect"
"""In the errors of a real PD that cannot pass a request on to its leader. Source: PD pkg/errs/errno.go."""


class Pages:
    """Sends requests to servers on this machine, never through a proxy. `certificates`: the folder for TLS."""

    def __init__(self, certificates: str = "") -> None:
        self._tls: ssl.SSLContext | None = None
        if files := certificate_files(certificates):
            self._tls = ssl.create_default_context(cafile=files["ca"])
            self._tls.load_cert_chain(files["cert"], files["key"])

    def ask(self, address: str, path: str, method: str = "GET", body: object = None) -> tuple[int, Any]:
        """Return the status and the body of a response: parsed if it is JSON, otherwise as text. Raises OSError."""
        host, port = split_address(address)
        connection: http.client.HTTPConnection
        if self._tls is None:
            connection = http.client.HTTPConnection(host, port, timeout=_TIMEOUT_S)
        else:
            connection = http.client.HTTPSConnection(host, port, timeout=_TIMEOUT_S, context=self._tls)
        try:
            connection.request(method, path, None if body is None else json.dumps(body))
            answer = connection.getresponse()
            data = answer.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"{address} does not answer HTTP requests: {error!r}") from error
        finally:
            connection.close()
        try:
            return answer.status, json.loads(data)
        except ValueError:
            return answer.status, data.decode("utf-8", "replace").strip()

    def pd(self, addresses: Sequence[str], path: str, method: str = "GET", body: object = None) -> Any:
        """Return the JSON of an endpoint of PD's API, from the first member that responds.

        Raises ClusterError if none responds, or with PD's error message.
        """
        why, refusal = "there is none", None
        for address in addresses:
            try:
                status, answer = self.ask(address, f"/pd/api/v1/{path}", method, body)
            except OSError as error:
                why = str(error)
                continue
            if status < 500:
                if status >= 400:
                    raise ClusterError(f"PD refused the request: {answer}")
                return answer
            why = f"{address} answered {status}: {answer}"
            # PD also uses status 500 for requests that it cannot fulfil.
            if status == 500 and _NO_LEADER not in str(answer):
                refusal = answer
        if refusal is not None:
            raise ClusterError(f"PD refused the request: {refusal}")
        raise ClusterError(f"PD does not answer: {why}", retryable=True)


# --- leaders ----------------------------------------------------------------------------------------------------------

_PROBE_S: Final = 2.0


def add_leaders(regions: Sequence[dict[str, Any]], description: ClusterFile, ids: Mapping[str, int]) -> None:
    """Fill in the leaders that are missing in PD's `regions`, by asking the running stores.

    `ids`: store ids by name.
    """
    unknown = [region for region in regions if not region.get("leader", {}).get("store_id")]
    if not unknown:
        return
    addresses = {ids[one.name]: one.direct for one in description.stores if one.state == "running" and one.name in ids}
    # The calling thread may already run an event loop.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, _ask(unknown, addresses, certificate_files(description.certificates))).result()


async def _ask(regions: Sequence[dict[str, Any]], addresses: Mapping[int, str], files: Mapping[str, str]) -> None:
    from pytikv.client.connections.pool import ConnectionPool

    rt = AioRuntime()
    deadline, tls = rt.now() + _PROBE_S, load_client_tls(TLS(**files)) if files else None
    pool = ConnectionPool(rt, tls=tls)

    async def channel_to(store_id: int) -> Channel:
        return await pool.channel(addresses[store_id], deadline)

    async def complete(shown: dict[str, Any]) -> None:
        peers = tuple(Peer(peer["id"], peer["store_id"]) for peer in shown["peers"] if peer["store_id"] in addresses)
        region = Region(shown["id"], b"", b"", shown["epoch"]["conf_ver"], shown["epoch"]["version"], peers)
        leader = await probe_leader(rt, region, channel_to, deadline)
        if leader is not None:
            shown["leader"] = {"id": leader.id, "store_id": leader.store_id}

    try:
        await rt.gather(*map(complete, regions))
    finally:
        await pool.close()
        await rt.close()
