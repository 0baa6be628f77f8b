"""Collect evidence about locks and the sizes of values, from a sample of the data. Writes nothing.

Locks are read from `_LOCK_REGIONS` regions, one page in each. Raw and transactional data are each sampled up to
`_SAMPLE_VALUES` values or `_SAMPLE_BYTES`. Transactional values come from the start of regions all over the cluster,
and raw values from the start and the end of the data. Reading stops a second before the check's deadline, so that the
results can still be reported.
"""

import contextlib
from typing import Final

from pytikv.client.connections.rpcs import KV_SCAN
from pytikv.client.raw.backend import RawBackend, Span
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.sender import RegionStale
from pytikv.client.txn.admin.locks import LockInfo, lock_infos, scan_page
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_errors import user_key
from pytikv.errors import TikvError
from pytikv.files.escape import escape
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.site import CannotCheck, Site

_LOCK_REGIONS: Final = 256
_SAMPLE_VALUES: Final = 1024
_SAMPLE_BYTES: Final = 64 << 20
_SAMPLE_PAGE: Final = 16
_SAMPLE_REGIONS: Final = 32
_LARGEST: Final = 20
_KEY_BYTES: Final = 60
_SPARE_S: Final = 1.0
_SILENT: Final = "no store answered in time"


async def locks(site: Site, deadline: float) -> ev.Locks:
    """List locks, region by region, while there is time."""
    txn = site.need_txn()
    now = await txn.timestamp(deadline)
    pieces = await all_pieces(txn, deadline)
    found: list[ev.Lock] = []
    done = 0
    for piece in pieces[:_LOCK_REGIONS]:
        if site.rt.now() > deadline - _SPARE_S:
            break
        try:
            page, _ = await scan_page(txn, piece, now, txn.call(deadline))
        except RegionStale:
            continue
        found += [_lock(holder) for lock in page for holder in lock_infos(lock, txn.codec)]
        done += 1
    if not done:
        raise CannotCheck(_SILENT)
    return ev.Locks(now, tuple(found), done, done == len(pieces))


async def all_pieces(txn: TxnBackend, deadline: float) -> list[Piece]:
    low, high = txn.codec.encode_range(b"", b"")
    return await txn.pieces(low, high, txn.call(deadline))


def _lock(lock: LockInfo) -> ev.Lock:
    return ev.Lock(_shown(lock.key), _shown(lock.primary), lock.start_ts, lock.kind, lock.ttl_ms)


def _shown(key: bytes) -> str:
    """Return a key as an escaped string for the report, shortened if it is long."""
    return escape(key[:_KEY_BYTES]) + ("..." if len(key) > _KEY_BYTES else "")


async def values(site: Site, deadline: float) -> ev.Values:
    """Sample the sizes of raw and transactional values."""
    if site.txn is None and site.raw is None:
        raise CannotCheck(site.raw_error or site.txn_error)
    sample = _Sample(site, deadline)
    if site.txn is not None:
        await _sample_txn(sample, site.txn)
    if site.raw is not None:
        await _sample_raw(sample, site.raw)
    if not sample.answers:
        raise CannotCheck(_SILENT)
    largest = sorted(sample.found, key=lambda value: value.size, reverse=True)[:_LARGEST]
    return ev.Values(len(sample.found), sum(value.size for value in sample.found), tuple(largest))


async def has_transactional_data(site: Site, deadline: float) -> bool:
    """Return True if a sample of the regions has transactional data. Regions that cannot be read count as empty."""
    sample = _Sample(site, deadline - _SPARE_S)
    with contextlib.suppress(TikvError):
        await _sample_txn(sample, site.need_txn())
    return bool(sample.found)


class _Sample:
    """The sampled values, with the limits on their number, size and time."""

    def __init__(self, site: Site, deadline: float) -> None:
        self.found: list[ev.Value] = []
        self.answers = 0
        self.deadline = deadline
        self._site = site

    def wants_more(self, kind: str, part: float = 1.0) -> bool:
        """Return True if there is time left, and the values of this kind fill less than the fraction `part` of the
        limits.
        """
        sizes = [value.size for value in self.found if value.kind == kind]
        in_time = self._site.rt.now() < self.deadline - _SPARE_S
        return in_time and len(sizes) < part * _SAMPLE_VALUES and sum(sizes) < part * _SAMPLE_BYTES


async def _sample_txn(sample: _Sample, txn: TxnBackend) -> None:
    version = await txn.timestamp(sample.deadline)
    pieces = await all_pieces(txn, sample.deadline)
    for piece in pieces[:: max(1, len(pieces) // _SAMPLE_REGIONS)]:
        if not sample.wants_more("txn"):
            break
        # With API v1, a piece is a whole region, whose end may be a raw border that a scan must not name.
        end_key = piece.end_key if txn.codec.prefix else b""
        request = kvrpcpb.ScanRequest(
            start_key=piece.start_key, end_key=end_key, version=version, limit=_SAMPLE_PAGE * 4
        )
        try:
            answer = await txn.send(KV_SCAN, piece.region, request, txn.call(sample.deadline))
        except RegionStale:
            continue
        sample.answers += 1
        for pair in answer.pairs:
            if not pair.HasField("error"):
                key = _shown(user_key(pair.key, txn.codec))
                sample.found.append(ev.Value("txn", key, len(pair.value)))


async def _sample_raw(sample: _Sample, raw: RawBackend) -> None:
    for reverse, part in ((False, 0.5), (True, 1.0)):
        span: Span | None = raw.codec.encode_range(b"", b"")
        while span is not None and sample.wants_more("raw", part):
            page = await raw.scan_page(span, _SAMPLE_PAGE, reverse=reverse, keys_only=False)
            sample.answers += 1
            sample.found += [
                ev.Value("raw", _shown(key), len(value)) for key, value in page.found.pairs(raw.prefix_size)
            ]
            span = page.rest
        if span is None:
            # The forward scan has read all the data, so a reverse scan would only repeat it.
            break
