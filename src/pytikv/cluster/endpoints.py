"""Asks PD and the stores of a local cluster for their state."""

from __future__ import annotations

import asyncio
import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from pytikv.client.regions.leader_probe import Channel, probe_leader
from pytikv.cluster.certificates import certificate_files
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import Description
from pytikv.codec.address import split_address
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import TLS, load_client_tls
from pytikv.types import Peer, Region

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


def add_leaders(regions: Sequence[dict[str, Any]], description: Description, ids: Mapping[str, int]) -> None:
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
    # The import is here because PD usually knows all leaders.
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
