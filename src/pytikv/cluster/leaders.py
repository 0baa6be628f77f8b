"""Completes PD's list of regions with the leaders that PD does not know yet; see `client.regions.leader_probe`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from pytikv.client.regions.leader_probe import Channel, probe_leader
from pytikv.cluster.certificates import certificate_files
from pytikv.cluster.home import Description
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import TLS, load_client_tls
from pytikv.types import Peer, Region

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
