"""The result of batch writers, for raw pairs and for table records."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Hashable
from typing import Any, Final, Generic, TypeVar

from pytikv.calls.outcome import settle
from pytikv.errors import Outcome, TikvError
from pytikv.rt.tracebacks import to_keep, to_raise

logger: Final = logging.getLogger("pytikv")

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


def warn_of_errors(result: BatchResult[Any]) -> None:
    """Log the errors of a batch that has ended. They are not raised, so a program may not notice them."""
    if result.errors:
        failed, first = len(result.errors), next(iter(result.errors.values()))
        text = "a batch has ended with errors (items written: %d, failed: %d), see its `result`. The first: %s"
        logger.warning(text, result.written, failed, first)


def unanswered() -> TikvError:
    """Return the error of an item that was sent before the batch was cancelled. It is safe to write the item again."""
    text = "the batch was cancelled before an answer came: the item may have been written, and is safe to write again"
    return TikvError(text, outcome=Outcome.UNDETERMINED, retryable=True)
