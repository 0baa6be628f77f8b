"""The report of a load, and the notes, warnings and errors with which a load ends."""

import dataclasses
import logging
import re
from collections.abc import Callable
from typing import Final, NamedTuple

from pytikv.calls.outcome import settle
from pytikv.errors import IncompleteWrite, TikvError
from pytikv.model.transfer.load.data_loss import DataLossGuard, DeferredFields
from pytikv.observe.redaction import Quoting, quote_error, quoting

logger: Final = logging.getLogger("pytikv.load")
_FIELD: Final = re.compile(r"field '\w+'(?= of table )")


class Refused(NamedTuple):
    """A row that was not written, and why. `line`: its last line in the file, or its number in an iterable."""

    line: int
    reason: str


@dataclasses.dataclass(slots=True)
class LoadReport:
    """The result of a load. It is updated during the load, and is the `result` of IncompleteWrite if the load stops.

    Attributes:
        rows: Number of rows written.
        skipped: Number of rows that an earlier run had written.
        acknowledged: Number of rows, from the start of the source, that need not be read again.
        errors: The refused rows, in order.
        error: The error that stopped the load. A database error is NOT_APPLIED only if no row was written.
        done_bytes: Number of bytes read from the file.
        size_bytes: Size of the file, or None if unknown.
        notes: Warnings on how the source was read, such as fields that have no column. Each is logged as a warning,
            without the cells that it quotes.
        duplicates: Number of rows whose key an earlier row of the source had, without the skipped rows.
    """

    rows: int = 0
    skipped: int = 0
    acknowledged: int = 0
    errors: list[Refused] = dataclasses.field(default_factory=list)
    error: TikvError | None = None
    is_complete: bool = False
    seconds: float = 0.0
    done_bytes: int = 0
    size_bytes: int | None = None
    notes: list[str] = dataclasses.field(default_factory=list)
    duplicates: int = 0

    def tell(self, note: str) -> None:
        """Add a note, unless the report already has it."""
        if note not in self.notes:
            self.notes.append(note)

    @property
    def rows_per_second(self) -> float:
        """Number of rows written per second."""
        if not self.seconds:
            return 0.0
        return self.rows / self.seconds


OnLoad = Callable[[LoadReport], None]


def warn_of(report: LoadReport, table: str, note: str) -> None:
    """Add a warning to the report unless it is there already, and log it at once, in case the load never returns."""
    if note not in report.notes:
        # Store a plain `str`, so that the application can serialize the report with any library.
        report.tell(str(note))
        logger.warning("the load into table %r: %s", table, note)


@dataclasses.dataclass
class LoadFinisher:
    """Ends a load, with or without workers: adds the final warnings to the report, and raises if it is incomplete."""

    _table: str
    _report: LoadReport
    _loss_guard: DataLossGuard
    _deferred: DeferredFields
    advice: tuple[int, str] | None = None
    """The line of the last row whose parent in another table was missing, with advice on how to load that parent."""
    has_drafts: bool = False
    """Whether any drafts were written. The report does not count them, but the load has then changed the table."""
    has_new_ids: bool = False

    def conclude(self) -> None:
        """Add the last notes, and log the skipped rows. Raises IncompleteWrite if the load has stopped."""
        report = self._report
        # With deferred fields, the rows are only drafts, so their update times need not match the source yet.
        if not self._deferred.names:
            self._loss_guard.note_kept_times()
        elif report.rows:
            self._note(self._deferred.note)
        if self.advice is not None:
            self._note(f"parents are missing: {self.advice[1]}")
        if self.has_new_ids and report.rows and (report.errors or not report.is_complete):
            self._note(
                "the written rows got new ids, so another load would add them again: remove them from the source "
                "before you repeat it"
            )
        if not report.is_complete:
            raise self._stop_error()
        if report.errors:
            logger.warning("%s", _shortfall(self._table, report))

    def _note(self, note: str) -> None:
        warn_of(self._report, self._table, note)

    def _stop_error(self) -> IncompleteWrite:
        done, text = self._report, _shortfall(self._table, self._report)
        kept = ". The written rows stay" if done.rows else ""
        outcome = None if done.error is None else done.error.outcome
        error = IncompleteWrite(text + self._advice_on_stop() + kept, result=done, outcome=outcome)
        error.__cause__ = done.error
        settle(error, done.rows + self.has_drafts)
        return error

    def _advice_on_stop(self) -> str:
        if self._report.error is not None:
            return ""
        if self.advice is not None and self.advice[0] == self._report.errors[-1].line:
            return f". To store the parent, {self.advice[1]}. To skip such rows, pass max_errors=..."
        return ". Correct the row, or pass max_errors=... to skip bad rows"


def _shortfall(table: str, report: LoadReport) -> Quoting:
    """Return the message for a load that has stopped or skipped rows: the counts, and the reason."""
    counts = f"rows written: {report.rows:,}, bad rows: {len(report.errors):,}"
    if report.error is not None:
        event = f"has stopped ({counts})"
        reason = quote_error(report.error)
    elif report.is_complete:
        event = f"has skipped bad rows ({counts}), the first in line {report.errors[0].line}"
        reason = _reason(report.errors[0])
    else:
        event = f"has stopped at a bad row ({counts}), in line {report.errors[-1].line}"
        reason = _reason(report.errors[-1])
    head = f"the load into table {table!r} {event}"
    return quoting(f"{head}: {reason}", f"{head}: {reason.redacted}")


def _reason(row: Refused) -> Quoting:
    """Return the reason why a row was rejected.

    It may quote user data, so the version for logs names only the field.
    """
    field = _FIELD.search(row.reason)
    subject = field[0] if field else "the row"
    return quoting(row.reason, f"{subject} is refused; see `errors` of the load's report")
