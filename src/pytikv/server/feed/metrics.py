"""The metrics of a store's feeds. Source of the names: TiKV components/cdc/src/metrics.rs."""

from __future__ import annotations

from collections.abc import Iterator

from pytikv.server.feed.hub import FeedHub
from pytikv.server.metrics.model import Family, by, counter, gauge


def feed_families(hub: FeedHub) -> Iterator[Family]:
    """Yield the present values."""
    with hub.mutex:
        regions = {queue.region_id for queue in hub.queues}
    quota = hub.settings.memory_quota_bytes
    yield gauge("tikv_cdc_captured_region_total", "Regions that somebody watches.", len(regions))
    yield gauge("tikv_cdc_scan_tasks", "Subscriptions whose scan has not ended.", len(hub.scanning), type="ongoing")
    yield gauge("tikv_cdc_sink_memory_bytes", "Writes that wait for watchers.", hub.queued_bytes)
    yield gauge("tikv_cdc_sink_memory_capacity", "Limit of writes that wait for watchers.", quota)
    yield counter("tikv_cdc_grpc_message_sent_bytes", "Bytes sent to watchers.", by("type", hub.sent_bytes))
