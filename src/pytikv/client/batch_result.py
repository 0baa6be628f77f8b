"""The result of batch writers, for raw pairs and for table records."""

from __future__ import annotations

import dataclasses
from collections.abc import Hashable
from typing import Any, Generic, TypeVar

from pytikv.calls.outcome import settle
from pytikv.errors import IncompleteWrite, Outcome, TikvError
from pytikv.observe.redaction import quoting, redacted_error
from pytikv.rt.tracebacks import to_keep, to_raise
from pytikv.settings.strictness import Hazard, report

ItemT = TypeVar("ItemT", bound=Hashable)

MAX_BYTES = 1 << 20
"""Default size of keys and values after which a batch writer sends them."""


@dataclasses.dataclass(slots=True)
class BatchResult(Generic[ItemT]):
    """The result of a batch writer. Items are keys, or for tables, pairs of table name and row key."""

    written: int = 0
    """Number of written and deleted items."""
    unprocessed: list[ItemT] = dataclasses.field(default_factory=list)
    """Items that failed with a retryable error."""
    errors: dict[ItemT, TikvError] = dataclasses.field(default_factory=dict)
    """Errors of all failed items, including unprocessed items. Their `outcome` says whether the item may have been
    written."""

    @property
    def is_complete(self) -> bool:
        """Whether all items were written or deleted."""
        return not self.errors

    def note(self, item: ItemT, error: TikvError, lost: int = 0) -> None:
        """Add the error of an item. `lost`: the number of its earlier attempts that may have been applied."""
        earlier = self.errors.get(item)
        lost += earlier is not None and earlier.outcome is not Outcome.NOT_APPLIED
        if lost and error.outcome is Outcome.NOT_APPLIED:
            # The error is copied because other items of the request may have another outcome.
            error = to_raise(error)
            settle(error, lost)
        self.errors[item] = to_keep(error)
        if error.retryable:
            self.unprocessed.append(item)


def report_errors(hazard: Hazard, result: BatchResult[Any], *, strict: bool) -> None:
    """Report the errors of a batch, which a program may not look for in its result."""
    if not result.errors:
        return
    first = next(iter(result.errors.values()))
    counts = f"items written: {result.written}, failed: {len(result.errors)}"
    advice = "The written items stay. To go on without the others, catch IncompleteWrite and read its `result`"
    error = IncompleteWrite(f"a batch has not written all its items ({counts}). {advice}. The first: {first}")
    error.result, error.__cause__ = result, first
    settle(error, result.written + any(one.outcome is not Outcome.NOT_APPLIED for one in result.errors.values()))
    head = f"a batch has ended with errors ({counts}), see its `result`. The first: "
    text = quoting(head + str(first), head + redacted_error(first))
    report(hazard, error, strict=strict, text=text)


def unanswered() -> TikvError:
    """Return the error of an item that was sent before the batch was cancelled. It is safe to write the item again."""
    text = "the batch was cancelled before an answer came: the item may have been written, and is safe to write again"
    return TikvError(text, outcome=Outcome.UNDETERMINED, retryable=True)
