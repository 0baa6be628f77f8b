"""A running scan, raw or transactional: requests its pages from a `PageSource`, one page ahead if the scan is long.

    store    | page 5 | page 6 |  page 7  |
    caller            | page 5 | page 6 |   page 7 ...

The next page is requested by a background task as soon as the last key of this page is known. The caller waits until
that request has left, because it may not let go of the event loop or the GIL while it works on its page.

Reading ahead changes no result. The task only reads, and its page counts only if the caller asks for the page under the
same deadline and context.

A page that has grown or is read ahead is only a *try*. If it fails, is too large, or keeps the caller waiting for a
quarter of its time, a page like the first is requested in the rest of the time. A page's time begins when the caller
asks for it.

A scan can be dropped at any point and needs no `close`. Its task ends with the response, or within `_DROPPED_S`.
"""

import weakref
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Protocol

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.calls.current import Ambient, current_ambient, deadline, end_of_call, seconds_of_call
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, Paging, Pair, Span
from pytikv.errors import DeadlineExceeded, TikvError
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.rt.tracebacks import to_keep, to_raise
from pytikv.settings.client_config import ClientConfig

_SEND_S: Final = 0.05
"""How long the caller waits for a request to leave."""
_LATE_S: Final = 0.25
"""How long the caller waits beyond its deadline for the task's error, which says more than a timeout."""
_TRY_SHARE: Final = 1 / 4
"""The share of a page's time after which a grown page is given up. Pages grow until they take half as long."""
_LEAST_SHARE: Final = 1 / 10
"""A failed try is not followed by another request if a smaller share of the time is left."""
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
        return self._span is None and self._page is None

    async def next_page(self) -> Sequence[Pair]:
        # The page stays in `_page` until it is returned, so that a cancellation does not lose the page.
        while self._page is None or not self._page.found.keys:
            if self._span is None:
                return []
            if self._count or not self._paging.falls_back or self._paging.long_after == 0:
                await self._advance(self._span)
                continue
            # Most scans end with their first page, which is neither a try nor followed by a read ahead.
            self._ambient, began = current_ambient(), self._source.rt.now()
            page = await self._source.read(self._span, self._limit(), None, False)
            self._accept(page if page.rest is None else page._replace(took_s=self._source.rt.now() - began))
        found, self._page = self._page.found, None
        return found.pairs(self._source.prefix_size)

    async def _advance(self, span: Span) -> None:
        """Get the first page of `span`, and request the page after it if that is worthwhile."""
        source, paging, ambient = self._source, self._paging, current_ambient()
        # A caller that gives each step its own deadline could not use a page that was read ahead.
        is_steady, self._ambient = ambient == self._ambient, ambient
        is_long, had_task = paging.is_long(self._count), self._ahead is not None
        if had_task and not is_steady:
            self._ahead = None
        page = await self._read_next(span, paging.max_bytes if is_long else None)
        self._accept(page)
        is_usual = is_long and is_steady and not page.is_blocked and page.found.size <= paging.max_bytes // 2
        if is_usual and self._span is not None and paging.is_long(self._count) and _may_read_ahead(source, paging):
            if not had_task:
                # A blocking call returns its connection when it waits, so that the task can use the same connection.
                await source.rt.sleep(0)
            read = partial(_read, source, self._span, self._limit(), paging.max_bytes, is_ahead=True)
            self._ahead = _ReadAhead(source.rt, read)
            await self._ahead.until_sent()

    async def _read_next(self, span: Span, max_bytes: int | None) -> Page:
        """Return the first page of `span`: that of a try, or else a page like the first."""
        source, paging, limit = self._source, self._paging, self._limit()
        can_shrink = limit > paging.first or not paging.falls_back
        if not can_shrink and self._ahead is None:
            return await _read(source, span, limit)
        began = source.rt.now()
        end = end_of_call(began, source.options)
        until = began + seconds_of_call(source.options) * _TRY_SHARE if can_shrink else end + _LATE_S
        try:
            if self._ahead is not None:
                return await self._take_ahead(self._ahead, end, min(until, end + _LATE_S))
            read = _read(source, span, limit, max_bytes)
            return await (source.rt.with_deadline(read, until) if source.is_remote else read)
        except AnswerTooLarge:
            if not paging.falls_back:
                raise
        except TikvError:
            if end - source.rt.now() < (end - began) * _LEAST_SHARE:
                raise
        except TimeoutError:
            pass_interrupt()
            if not paging.falls_back:
                raise AnswerTooLarge("the page of a scan takes too long") from None
        self._size = min(self._size, paging.first)
        with deadline(max(0.0, end - source.rt.now())):
            return await _read(source, span, self._limit(), None if paging.falls_back else max_bytes)

    async def _take_ahead(self, ahead: _ReadAhead, end: float, until: float) -> Page:
        """Wait for the page that was read ahead. Raises its error, or TimeoutError at `until`."""
        try:
            result = await ahead.result(until) if self._source.rt.now() < end else None
        except TimeoutError:
            self._ahead = None
            ahead.task.cancel()
            raise
        self._ahead = None
        if isinstance(result, Page):
            return result
        raise to_raise(result) if result is not None else DeadlineExceeded("the next page of the scan did not arrive")

    def _limit(self) -> int:
        return self._size if self._left is None else min(self._size, self._left)

    def _accept(self, page: Page) -> None:
        """Move behind `page`."""
        pairs, size = len(page.found.keys), self._size
        if page.limit < size and page.limit < self._limit():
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
        is_long = paging.is_long(self._count)
        following = paging.size_after(page, size, is_long=is_long)
        if is_long or following > paging.first:
            now = self._source.rt.now()
            following = min(following, paging.size_in_time(page, size, end_of_call(now, self._source.options) - now))
        return min(following, paging.wanted - self._count) if is_long and paging.wanted is not None else following


def _may_read_ahead(source: PageSource, paging: Paging) -> bool:
    # A page in flight would take a slot of a bulkhead, and the caller's own calls could then be refused.
    has_slots = source.options.bulkhead is not None or source.options.adaptive_limit is not None
    return paging.reads_ahead and source.is_remote and not has_slots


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


_Result = Page | TikvError | None
"""What a task has read ahead. None: it was cancelled, or failed with another exception."""


class _ReadAhead:
    """A background task that reads a page. The task is cancelled some time after this object is dropped."""

    __slots__ = ("__weakref__", "_result", "_rt", "_sent", "task")

    def __init__(self, rt: Runtime, read: Callable[[], Coroutine[Any, Any, Page]]) -> None:
        self._rt = rt
        self._sent: SharedFuture[None] = SharedFuture()
        self._result: SharedFuture[_Result] = SharedFuture()
        work = _run(rt, read, self._sent, self._result, weakref.ref(self))
        self.task = rt.spawn(work, name="read a scan ahead")

    async def until_sent(self) -> None:
        """Wait until the request has left, or waits for something else first."""
        with ignore_timeout():
            await self._rt.wait(self._sent, self._rt.now() + _SEND_S)

    async def result(self, until: float) -> _Result:
        """Wait for the task. Raises TimeoutError at `until`."""
        # A task that was cancelled before it began has set nothing.
        if self.task.done() and not self._result.done():
            return None
        return await self._rt.wait(self._result, until)


async def _run(
    rt: Runtime,
    read: Callable[[], Coroutine[Any, Any, Page]],
    sent: SharedFuture[None],
    result: SharedFuture[_Result],
    owner: weakref.ref[_ReadAhead],
) -> None:
    """Put what `read` brings into `result`. Gives up if the owner is gone."""

    def extend() -> float | None:
        return rt.now() + _DROPPED_S if sent.set_result(None) or owner() is not None else None

    try:
        # The first timer fires after the loop's present turn, at whose end the request is written.
        result.set_result(await rt.with_deadline(read(), rt.now(), extend))
    except TikvError as error:
        result.set_result(to_keep(error))
    except Exception:
        # The caller requests the page again, and gets the exception if its reason is still there.
        return
    finally:
        result.set_result(None)
        sent.set_result(None)
