"""Tells a store that is down from a store that only this machine cannot reach: other stores forward a request to it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.client.regions.forwarding import reaches
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.site import Site
from pytikv.wire.ways import join_way

_FORWARDERS: Final = 3
_RESPONSE_S: Final = 1.5


async def with_forwarder(site: Site, store: ev.Endpoint, others: Sequence[str], deadline: float) -> ev.Endpoint:
    """Return the endpoint of a store, with `reached_by` if it has an error and one of `others` reaches it."""
    if not store.error:
        return store
    pool, until = site.need_cluster().pool, min(deadline, site.rt.now() + _RESPONSE_S)

    async def tried(forwarder: str) -> str:
        return forwarder if await reaches(pool, store.store_id, join_way(store.address, forwarder), until) else ""

    found = await site.rt.gather(*map(tried, others[:_FORWARDERS]))
    return store._replace(reached_by=next(filter(None, found), ""))
