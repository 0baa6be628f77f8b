"""What the batch writers for raw pairs and for records share: their limits, their result and the end of their block."""

import sys
from collections.abc import Hashable
from types import TracebackType
from typing import Any, Self

from pytikv.client.arguments import check_count
from pytikv.client.batch_result import BatchResult, log_errors, raise_errors
from pytikv.client.lifetime import UNSENT
from pytikv.errors import IncompleteWrite, Outcome
from pytikv.rt.caller import CallerRuntime
from pytikv.settings.strictness import Hazard, report


class AsyncWriter[ItemT: Hashable]:
    """The base of the asyncio writers. The end of the block sends the rest, unless the block has failed."""

    def __init__(self, max_items: int | None, max_bytes: int, unsent: set[object]) -> None:
        """`unsent` has a token of this writer while it has items that no end of a block will send."""
        self._max_items = sys.maxsize if max_items is None else check_count("max_items", max_items)
        self._max_bytes = check_count("max_bytes", max_bytes)
        self._unsent = unsent
        self._token = object()
        self._is_closed = False
        self._flush_raises = True
        """False if the errors are reported later: by the end of a `with` block, or by a load."""
        self.result: BatchResult[ItemT] = BatchResult()
        """The result so far. Complete after the block."""

    async def flush(self) -> BatchResult[ItemT]:
        """Send the collected items, and return the result so far."""
        raise NotImplementedError

    def _note_waiting(self) -> None:
        """Note that a batch has got its first item."""
        if self._flush_raises:
            self._unsent.add(self._token)

    def _note_sent(self) -> None:
        self._unsent.discard(self._token)

    def _flushed(self) -> BatchResult[ItemT]:
        """Return the result at the end of `flush`."""
        if self._flush_raises:
            raise_errors(self.result)
        return self.result

    async def __aenter__(self) -> Self:
        self._flush_raises = False
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._note_sent()
        if error is None:
            await self.flush()
        self._is_closed = True
        if error is None:
            raise_errors(self.result)
        else:
            # The block's own error must not be replaced.
            log_errors(self.result)


def report_unsent(unsent: set[object], *, strict: bool) -> None:
    """Report, at the end of a client, the writers whose items were not sent."""
    if not unsent:
        return
    unsent.clear()
    report(Hazard.UNSENT_BATCH, IncompleteWrite(UNSENT, outcome=Outcome.NOT_APPLIED), strict=strict)


class Writer[CoreT: AsyncWriter[Any], ItemT: Hashable]:
    """The base of the blocking writers."""

    def __init__(self, core: CoreT, rt: CallerRuntime) -> None:
        self._core = core
        self._rt = rt

    def __enter__(self) -> Self:
        self._core._flush_raises = False
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._rt.leave(self._core.__aexit__(kind, error, traceback), error)

    @property
    def result(self) -> BatchResult[ItemT]:
        """The result so far. Complete after the block."""
        return self._core.result
