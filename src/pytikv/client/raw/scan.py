"""A scan of raw data, page by page (`client.scanning`).

A scan has no snapshot, so it does not show a single moment: changes are seen only in pages that are requested later.
"""

from __future__ import annotations

from pytikv.client.pages import Page, ScanSpec, Span
from pytikv.client.raw.backend import RawBackend
from pytikv.client.scanning import Scan
from pytikv.rt.interface import Runtime


def raw_scan(rt: Runtime, backend: RawBackend, spec: ScanSpec) -> Scan:
    """Return a scan of raw data."""
    span = None if spec.is_empty else backend.codec.encode_range(spec.start, spec.end)
    return Scan(_RawPages(rt, backend, spec), span, spec.limit, spec.paging)


class _RawPages:
    """The `PageSource` of a raw scan."""

    __slots__ = ("_backend", "_spec", "is_remote", "options", "prefix_size", "rt")

    def __init__(self, rt: Runtime, backend: RawBackend, spec: ScanSpec) -> None:
        self.rt = rt
        self.options = backend.config
        self.prefix_size = backend.prefix_size
        self.is_remote = backend.is_remote
        self._backend = backend
        self._spec = spec

    async def read(self, span: Span, limit: int, max_bytes: int | None, is_ahead: bool) -> Page:
        return await self._backend.scan_page(
            span, limit, reverse=self._spec.reverse, keys_only=self._spec.keys_only, max_bytes=max_bytes
        )
