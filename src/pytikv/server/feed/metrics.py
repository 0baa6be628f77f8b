"""The metrics of a store's feeds. Source of the names: TiKV components/cdc/src/metrics.rs."""

from __future__ import annotations

from collections.abc import Iterator

from pytikv.server.feed.hub import FeedHub
from pytikv.server.metrics.model import NO_LABELS, Family, counter, gauge


def feed_families(hub: FeedHub) -> Iterator[Family]:
    """Yield the present values."""
    with hub.mutex:
        regions = {queue.region_id for queue in hub.queues}
    scans = [({"type": "ongoing"}, len(hub.scanning))]
    sent = [({"type": kind}, size) for kind, size in sorted(hub.sent_bytes.items())]
    quota = hub.settings.memory_quota_bytes
    yield gauge("tikv_cdc_captured_region_total", "Regions that somebody watches.", [(NO_LABELS, len(regions))])
    yield gauge("tikv_cdc_scan_tasks", "Subscriptions whose scan has not ended.", scans)
    yield gauge("tikv_cdc_sink_memory_bytes", "Writes that wait for watchers.", [(NO_LABELS, hub.queued_bytes)])
    yield gauge("tikv_cdc_sink_memory_capacity", "Limit of writes that wait for watchers.", [(NO_LABELS, quota)])
    yield counter("tikv_cdc_grpc_message_sent_bytes", "Bytes sent to watchers.", sent)
