"""The result of batch writers, for raw pairs and for table records."""

import dataclasses
import logging
from collections.abc import Hashable
from typing import Any, Final

from pytikv.calls.outcome import settle
from pytikv.errors import IncompleteWrite, Outcome, TikvError
from pytikv.observe.redaction import quoting, redacted_error
from pytikv.rt.tracebacks import to_keep, to_raise

logger: Final = logging.getLogger("pytikv")

MAX_BYTES = 1 << 20
"""Default size of keys and values after which a batch writer sends them."""


@dataclasses.dataclass(slots=True)
class BatchResult[ItemT: Hashable]:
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


def raise_errors(result: BatchResult[Any]) -> None:
    """Raise IncompleteWrite if items of a batch have failed, because a program may not look at its result."""
    if result.errors:
        # A variable for the error would form a reference cycle with its traceback.
        raise _incomplete(result)


def _incomplete(result: BatchResult[Any]) -> IncompleteWrite:
    first = next(iter(result.errors.values()))
    advice = (
        "The written items remain stored. To continue without the failed items, catch IncompleteWrite and read its "
        "`result`"
    )
    text = f"a batch has not written all its items ({_counts(result)}). {advice}. The first error: {first}"
    error = IncompleteWrite(text, result=result)
    settle(error, result.written + any(one.outcome is not Outcome.NOT_APPLIED for one in result.errors.values()))
    error.__cause__ = first
    return error


def log_errors(result: BatchResult[Any]) -> None:
    """Log the failed items of a batch whose errors cannot be raised."""
    if not result.errors:
        return
    first = next(iter(result.errors.values()))
    head = f"a batch has ended with errors ({_counts(result)}), see its `result`. The first error: "
    logger.warning("%s", quoting(head + str(first), head + redacted_error(first)))


def _counts(result: BatchResult[Any]) -> str:
    return f"items written: {result.written}, failed: {len(result.errors)}"


def unanswered() -> TikvError:
    """Return the error of an item that was sent before the batch was cancelled. It is safe to write the item again."""
    text = (
        "the batch was cancelled before a response arrived: the item may have been written, and is safe to write again"
    )
    return TikvError(text, outcome=Outcome.UNDETERMINED, retryable=True)
