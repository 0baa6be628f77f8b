"""A scan of raw data, page by page (`client.scanning`).

A scan has no snapshot, so it does not show a single moment: changes are seen only in pages that are requested later.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.arguments import check_count, check_range
from pytikv.client.pages import BatchSize, Page, Paging, Span, paging_of
from pytikv.client.raw.backend import RawBackend
from pytikv.client.scanning import Scan
from pytikv.rt.interface import Runtime

__all__ = ["raw_scan"]

_DEFAULT: Final = Paging(growth=1)


def raw_scan(
    rt: Runtime,
    backend: RawBackend,
    start: bytes | None,
    end: bytes | None,
    *,
    limit: int | None,
    reverse: bool,
    keys_only: bool,
    batch_size: BatchSize,
) -> Scan:
    """Return a scan over a range of user keys. Raises WrongType, InvalidArgument."""
    low, high = check_range(start, end)
    if limit is not None:
        check_count("limit", limit, low=0)
    paging = paging_of(batch_size, _DEFAULT)
    span = None if high != b"" and low >= high else backend.span(low, high)
    return Scan(_RawPages(rt, backend, bool(reverse), bool(keys_only)), span, limit, paging)


class _RawPages:
    """The `PageSource` of a raw scan."""

    __slots__ = ("_backend", "_keys_only", "_reverse", "is_remote", "options", "prefix_size", "rt")

    def __init__(self, rt: Runtime, backend: RawBackend, reverse: bool, keys_only: bool) -> None:
        self.rt = rt
        self.options = backend.config
        self.prefix_size = backend.prefix_size
        self.is_remote = backend.is_remote
        self._backend = backend
        self._reverse = reverse
        self._keys_only = keys_only

    async def read(self, span: Span, limit: int, max_bytes: int | None, is_ahead: bool) -> Page:
        return await self._backend.scan_page(
            span, limit, reverse=self._reverse, keys_only=self._keys_only, max_bytes=max_bytes
        )
