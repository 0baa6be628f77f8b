"""A running scan, raw or transactional: requests its pages from a `PageSource`, one page ahead if the scan is long.

    store    | page 5 | page 6 |  page 7  |
    caller            | page 5 | page 6 |   page 7 ...

The next page is requested by a background task as soon as the last key of this page is known. The caller waits until
that request has left, because it may not let go of the event loop or the GIL while it works on its page.

Reading ahead changes no result. The task only reads. Its page counts only if the caller asks for the page under the
same deadline and context, and its error only if the caller is waiting by then. Otherwise the page is requested again.

A scan can be dropped at any point and needs no `close`. Its task ends with the response, or within `_DROPPED_S`.
"""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Protocol

from pytikv.calls.current import Ambient, current_ambient, deadline, end_of_call
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, Paging, Pair, Span
from pytikv.errors import DeadlineExceeded
from pytikv.rt.interface import Runtime, Timer
from pytikv.rt.shared import SharedFuture
from pytikv.settings.client_config import ClientConfig

__all__ = ["PageSource", "Scan"]

_SEND_S: Final = 0.05
"""How long the caller waits for a request to leave."""
_LATE_S: Final = 0.25
"""How long the caller waits beyond its deadline for the task's error, which says more than a timeout."""
_DROPPED_S: Final = 1.0
"""A request of a dropped scan is not cancelled sooner, because that costs a blocking client the connection."""


class PageSource(Protocol):
    """Reads pages in one direction. Keeps no position, and may be used from the runtime's background tasks."""

    rt: Runtime
    options: ClientConfig
    prefix_size: int
    """The bytes before the user's key in a wire key."""
    is_remote: bool
    """Whether a store in another process does the work. Otherwise reading ahead gains nothing."""

    async def read(self, span: Span, limit: int, max_bytes: int | None, is_ahead: bool) -> Page:
        """Return the first pairs of `span`, perhaps none.

        With `max_bytes`, a larger or a late response raises AnswerTooLarge. With `is_ahead`, nothing may be written.
        """
        ...


class Scan:
    """One scan, for one consumer. `span` None: the scan is empty. `limit` None: all pairs."""

    __slots__ = ("_ahead", "_ambient", "_count", "_left", "_page", "_paging", "_size", "_source", "_span")

    def __init__(self, source: PageSource, span: Span | None, limit: int | None, paging: Paging) -> None:
        self._source = source
        self._paging = paging
        self._span = None if limit == 0 else span
        self._left = limit
        self._size = paging.first
        self._count = 0
        self._page: Page | None = None
        self._ahead: _ReadAhead | None = None
        self._ambient: Ambient | None = None

    @property
    def is_done(self) -> bool:
        """See `Pages`."""
        return self._span is None and self._page is None

    async def next_page(self) -> Sequence[Pair]:
        """See `Pages`."""
        # The page stays in `_page` until it is returned, so that a cancellation does not lose the page.
        while self._page is None or not self._page.found.keys:
            if self._span is None:
                return []
            await self._advance(self._span)
        found, self._page = self._page.found, None
        return found.pairs(self._source.prefix_size)

    async def _advance(self, span: Span) -> None:
        """Get the first page of `span`, and request the page after it if that is worthwhile."""
        source, paging, ambient = self._source, self._paging, current_ambient()
        # A caller that gives each step its own deadline could not use a page that was read ahead.
        is_steady, self._ambient = ambient == self._ambient, ambient
        if not paging.is_long(self._count):
            self._accept(await _read(source, span, self._limit()))
            return
        had_task = self._ahead is not None
        page = await self._read_long(span, is_steady)
        self._accept(page)
        is_usual = is_steady and not page.is_blocked and page.found.size <= paging.max_bytes // 2
        stays_long = paging.reads_ahead and paging.is_long(self._count)
        if is_usual and stays_long and _may_read_ahead(source) and self._span is not None:
            if not had_task:
                # A blocking call returns its connection when it waits, so that the task can use the same connection.
                await source.rt.sleep(0)
            read = partial(_read, source, self._span, self._limit(), paging.max_bytes, is_ahead=True)
            self._ahead = _ReadAhead(source.rt, read)
            await self._ahead.until_sent()

    async def _read_long(self, span: Span, is_steady: bool) -> Page:
        """Return the next page of a long scan. If the values have become much larger, read a page like the first."""
        source, paging, limit = self._source, self._paging, self._limit()
        end = end_of_call(source.rt.now(), source.options)
        try:
            early = await self._ahead.page(end) if self._ahead is not None and is_steady else None
            self._ahead = None
            if isinstance(early, Exception):
                raise early
            if early is not None:
                return early
            if limit > paging.first or not paging.falls_back:
                return await _read(source, span, limit, paging.max_bytes)
        except AnswerTooLarge:
            if not paging.falls_back:
                raise
        with deadline(max(0.0, end - source.rt.now())):
            return await _read(source, span, min(limit, paging.first))

    def _limit(self) -> int:
        return self._size if self._left is None else min(self._size, self._left)

    def _accept(self, page: Page) -> None:
        """Move behind `page`."""
        pairs, size = len(page.found.keys), self._size
        if page.limit < self._limit():
            size = page.limit
        self._page, self._span = page, page.rest
        self._count += pairs
        if self._left is not None:
            self._left -= pairs
            if self._left <= 0:
                self._span = None
        if self._span is not None:
            self._size = self._size_after(page, size)

    def _size_after(self, page: Page, size: int) -> int:
        paging = self._paging
        if not paging.is_long(self._count):
            return paging.size_after(page, size, is_long=False)
        now = self._source.rt.now()
        given_s = end_of_call(now, self._source.options) - now
        size = min(paging.size_after(page, size, is_long=True), paging.size_in_time(page, size, given_s))
        return size if paging.wanted is None else min(size, paging.wanted - self._count)


def _may_read_ahead(source: PageSource) -> bool:
    # A page in flight would take a slot of a bulkhead, and the caller's own calls could then be refused.
    return source.is_remote and source.options.bulkhead is None and source.options.adaptive_limit is None


async def _read(
    source: PageSource, span: Span, limit: int, max_bytes: int | None = None, *, is_ahead: bool = False
) -> Page:
    """Read a page, and note how long that took."""
    began = source.rt.now()
    page = await source.read(span, limit, max_bytes, is_ahead)
    # An embedded store finishes the value that exceeds the limit.
    if max_bytes is not None and page.found.size > max_bytes:
        raise AnswerTooLarge("the page of a scan is too large")
    return page._replace(took_s=source.rt.now() - began)


class _ReadAhead:
    """A background task that reads a page. The task is cancelled some time after this object is dropped."""

    __slots__ = ("__weakref__", "_result", "_rt", "_sent", "_task")

    def __init__(self, rt: Runtime, read: Callable[[], Coroutine[Any, Any, Page]]) -> None:
        self._rt = rt
        self._sent: SharedFuture[None] = SharedFuture()
        self._result: SharedFuture[Page | Exception | None] = SharedFuture()
        owner = weakref.ref(self)

        def cancel_if_dropped() -> None:
            if owner() is None:
                task.cancel()

        work = _run(rt, read, self._sent, self._result, cancel_if_dropped)
        self._task = task = rt.spawn(work, name="read a scan ahead")

    async def until_sent(self) -> None:
        """Wait until the request has left, or waits for something else first."""
        with contextlib.suppress(TimeoutError):
            await self._rt.wait(self._sent, self._rt.now() + _SEND_S)

    async def page(self, end: float) -> Page | Exception | None:
        """Return the page, the error to raise, or None if the page must be requested again. `end`: the deadline."""
        if end <= self._rt.now():
            return None
        if self._task.done() or self._result.done():
            result = self._result.result() if self._result.done() else None
            # The reason for another error may be gone, and the caller's `timeout` has only begun.
            return result if isinstance(result, (Page, AnswerTooLarge)) else None
        try:
            return await self._rt.wait(self._result, end + _LATE_S)
        except TimeoutError:
            return DeadlineExceeded("the next page of the scan did not arrive in time")


async def _run(
    rt: Runtime,
    read: Callable[[], Coroutine[Any, Any, Page]],
    sent: SharedFuture[None],
    result: SharedFuture[Page | Exception | None],
    check: Callable[[], None],
) -> None:
    """Put the page or the error into `result`, or None after a cancellation. Calls `check` regularly meanwhile."""
    timer: Timer

    def watch() -> None:
        nonlocal timer
        if not sent.set_result(None):
            check()
        timer = rt.call_at(rt.now() + _DROPPED_S, watch)

    # A timer fires after the loop's present turn, at whose end the request is written.
    timer = rt.call_at(rt.now(), watch)
    try:
        result.set_result(await read())
    except Exception as error:
        result.set_result(error)
    finally:
        timer.cancel()
        result.set_result(None)
        sent.set_result(None)
