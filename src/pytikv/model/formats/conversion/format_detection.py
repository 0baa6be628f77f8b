"""Detect the decimal mark and the order of day and month in each column of a file. No I/O.

A file is scanned before its values are converted. A stream cannot be scanned in advance, so each of its values is
parsed on its own, and the load stops as soon as a later value shows that an earlier one was misread.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.files.csv_rows import BadRow, Note
from pytikv.model.formats.conversion.amounts import has_currency, split_currency
from pytikv.model.formats.conversion.columns import AmbiguousColumn, Chunks
from pytikv.model.formats.conversion.notations import (
    UNKNOWN_FORMAT,
    WHICH_MARK,
    WHICH_ORDER,
    ValueFormat,
    marks_of,
    orders_of,
)
from pytikv.model.formats.conversion.text_values import has_dates, has_numbers
from pytikv.model.records.classes import Records
from pytikv.observe.redaction import with_values

_DAY_OR_MONTH_FIRST: Final = re.compile(r"\n\s*\d\d?[./-]")
_THREE_DIGITS: Final = re.compile(r"\.[^\n]{3}\n")
_TWO_POINTS: Final = re.compile(r"\.[^.\n]*\.")


class ColumnDetector:
    """Detects the value format of one column. Call `look` with all its values, and then `form` for the result."""

    def __init__(self, name: str, *, has_dates: bool) -> None:
        self.name = name
        self._ambiguous = ""
        self._examples: dict[str, str] = {}  # an example of each format
        self.has_dates = has_dates
        self.pointed = ""
        """An example such as `1.250`, or "". Its point counts as a decimal mark unless other values suggest a comma."""
        self._is_money = False

    def look(self, texts: Sequence[str]) -> None:
        """Record which formats are consistent with some more values of the column."""
        joined = "\n" + "\n".join(texts) + "\n"
        if self.has_dates:
            if _DAY_OR_MONTH_FIRST.search(joined):
                self._observe_each(texts, orders_of)
            return
        if has_currency(joined):
            self._is_money = True
            texts = [split_currency(text)[1] for text in texts]
        # Once the point is known to be the decimal mark, only values that might contradict that need a closer look.
        if "." not in self._examples or "," in joined or _THREE_DIGITS.search(joined) or _TWO_POINTS.search(joined):
            self._observe_each([text for text in texts if "," in text or "." in text], marks_of)

    def _observe_each(self, texts: Iterable[str], readings: Callable[[str], Iterable[str]]) -> None:
        for text in texts:
            found = set(readings(text))
            # The point of `1.250` is a decimal mark by default, but not in money, which seldom has three places.
            if len(found) > 1 and not self._ambiguous and (self.has_dates or "," in text or self._is_money):
                self._ambiguous = text.strip()
            if len(found) > 1 and not self.has_dates and "." in text:
                self.pointed = self.pointed or text.strip()
            if len(found) == 1:
                self._examples.setdefault(next(iter(found)), text.strip())

    @property
    def shown(self) -> Mapping[str, str]:
        """Maps each decimal mark or date order that some value proves to an example of such a value."""
        return self._examples

    @property
    def is_ambiguous(self) -> bool:
        """Whether the column has an ambiguous value, and no other value that settles its format."""
        return bool(self._ambiguous) and not self._examples

    def check_stream(self) -> None:
        """Raise AmbiguousColumn if a stream has `1.250` beside a decimal comma, or `€1.250` before any mark."""
        if self.pointed and self.is_ambiguous and self._is_money:
            raise AmbiguousColumn(f"column {self.name!r} contains {self.pointed!r}, which is ambiguous: {WHICH_MARK}")
        if self.pointed and "," in self._examples:
            comma = self._examples[","]
            raise AmbiguousColumn(f"column {self.name!r} contains {self.pointed!r} and {comma!r}: {WHICH_MARK}")

    def form(self) -> ValueFormat:
        """Return the one format that fits all values. Raises AmbiguousColumn if none or several do."""
        which = WHICH_ORDER if self.has_dates else WHICH_MARK
        if len(self._examples) > 1:
            examples = " and ".join(map(repr, self._examples.values()))
            raise AmbiguousColumn(f"column {self.name!r} mixes two formats, as in {examples}: {which}")
        if self._examples:
            (one,) = self._examples
            return ValueFormat(order=one) if self.has_dates else ValueFormat(decimal=one)  # type: ignore[arg-type]  # `one` is of the kind that `has_dates` says
        if self._ambiguous:
            raise AmbiguousColumn(f"column {self.name!r} contains {self._ambiguous!r}, which is ambiguous: {which}")
        return UNKNOWN_FORMAT


def ambiguous_point_note(column: ColumnDetector) -> str:
    """Return the warning for a column with a value such as `1.250`, whose point might separate thousands."""
    text = (
        f"column {column.name!r} contains {column.pointed!r}, whose point is read as a decimal mark: "
        "it may separate thousands, so pass decimal='point' or decimal='comma'"
    )
    return with_values(text, repr(column.pointed))


class FormatDetector:
    """Detects the value formats of all number and date columns in one source.

    Whatever the user has specified in `given` is not detected. Raises AmbiguousColumn for an ambiguous column.
    """

    def __init__(
        self, records: Records[Any], columns: Sequence[str], given: ValueFormat, *, has_semicolons: bool = False
    ) -> None:
        self._has_semicolons = has_semicolons
        self.given = dict.fromkeys(columns, given)
        self._zone = given.zone
        self._detectors: list[tuple[int, ColumnDetector]] = []
        for at, name in enumerate(columns):
            field = records.fields.get(name)
            if field and ((has_dates(field) and not given.order) or (has_numbers(field) and not given.decimal)):
                self._detectors.append((at, ColumnDetector(name, has_dates=has_dates(field))))

    def of_file(self, chunks: Chunks, note: Note) -> dict[str, ValueFormat]:
        """Scan a whole file, and return the format of each column. The rows are read only if detection is needed."""
        self.look(chunks)
        forms = self.decided()
        for column in self.undecided():
            note(ambiguous_point_note(column))
        return forms

    @property
    def columns(self) -> list[ColumnDetector]:
        """The detectors of the columns whose formats must be detected."""
        return [look for _, look in self._detectors]

    def look(self, chunks: Chunks) -> None:
        """Pass the cells of all rows to the detectors of their columns."""
        for chunk in chunks if self._detectors else ():
            if isinstance(chunk, BadRow):
                continue
            for at, look in self._detectors:
                look.look([cells[at] for cells in chunk[1] if isinstance(cells[at], str)])

    def undecided(self) -> list[ColumnDetector]:
        """Return the columns that have an ambiguous value, and whose format the file does not settle."""
        marks = {mark for one in self.columns if not one.has_dates for mark in one.shown}
        return [one for one in self.columns if one.is_ambiguous or (one.pointed and not one.shown and marks != {"."})]

    def decided(self) -> dict[str, ValueFormat]:
        """Return the format of each column. Call `look` first. Raises AmbiguousColumn."""
        self.refuse_ambiguous_points()
        self._refuse_points_with_semicolons()
        return self.given | {one.name: one.form()._replace(zone=self._zone) for one in self.columns}

    def pointed(self) -> list[ColumnDetector]:
        """Return the columns that have a value such as `1.250`, and no value that proves their decimal mark."""
        return [one for _, one in self._detectors if one.pointed and not one.shown and not one.is_ambiguous]

    def showing(self, mark: str) -> ColumnDetector | None:
        """Return a column with a value that proves the decimal mark `mark`, or None."""
        return next((one for _, one in self._detectors if mark in one.shown), None)

    def refuse_ambiguous_points(self) -> None:
        """Raise AmbiguousColumn if one column has only values such as `1.250`, and another has a decimal comma."""
        column = next(iter(self.pointed()), None)
        other = self.showing(",") if column else None
        if column and other:
            raise AmbiguousColumn(
                f"column {column.name!r} contains {column.pointed!r}, but column {other.name!r} has a decimal comma, "
                f"as in {other.shown[',']!r}: {WHICH_MARK}"
            )

    def _refuse_points_with_semicolons(self) -> None:
        # Spreadsheets separate cells with semicolons in locales that have a decimal comma, so `1.250` may mean 1250.
        column = next(iter(self.pointed()), None) if self._has_semicolons else None
        if column and not self.showing("."):
            raise AmbiguousColumn(
                f"column {column.name!r} contains {column.pointed!r} in a file with semicolons: {WHICH_MARK}"
            )

    def to_json(self, forms: Mapping[str, ValueFormat]) -> dict[str, list[str | None]]:
        """Return the detected `forms` as JSON values, so that a later run can skip the detection."""
        return {look.name: [forms[look.name].decimal, forms[look.name].order] for _, look in self._detectors}

    def from_json(self, held: Mapping[str, Any]) -> dict[str, ValueFormat] | None:
        """Restore the result of `to_json`. Return None if it lacks a column that needs detection."""
        if not all(look.name in held for _, look in self._detectors):
            return None
        return self.given | {
            look.name: ValueFormat(*held[look.name])._replace(zone=self._zone) for _, look in self._detectors
        }

    def check(self, cells: Sequence[str]) -> None:
        """Examine the next row of a stream.

        Raises AmbiguousColumn if a point in it or earlier may separate thousands.
        """
        for at, look in self._detectors:
            if not look.has_dates and ("." in cells[at] or "," in cells[at]):
                look.look([cells[at]])
                look.check_stream()
        self.refuse_ambiguous_points()
        self._refuse_points_with_semicolons()

    def checked(self, chunks: Chunks) -> Iterator[Any]:
        """Pass on the chunks of a stream, and call `check` for each of their rows first."""
        for chunk in chunks:
            for cells in () if isinstance(chunk, BadRow) else chunk[1]:
                self.check(cells)
            yield chunk


# --- formats in a folder ----------------------------------------------------------------------------------------------


def refuse_disagreement(files: Mapping[str, FormatDetector]) -> None:
    """Raise AmbiguousColumn if some files of a folder, given by name, cast doubt on the way that others are read.

    Each file is read in its own format. But the default for `1.250` is not safe beside a file with decimal commas.
    """
    comma = next((name for name, file in files.items() if file.showing(",")), None)
    doubtful = [(column.name, name) for name, file in files.items() for column in file.undecided()]
    if comma is not None and doubtful:
        column, _ = doubtful[0]
        cause = f"its points may separate thousands, because {comma} has a decimal comma"
        names = [name for other, name in doubtful if other == column]
        raise disagreement_error(column, names, cause, "pass decimal='comma'")


def refuse_mixed_currencies(files: Mapping[str, Mapping[str, str]]) -> None:
    """Raise AmbiguousColumn if a column has different currency signs in `files`, which maps names to their signs."""
    first_with_sign: dict[str, tuple[str, str]] = {}
    for name, signs in files.items():
        for column in filter(signs.get, signs):
            first, sign = first_with_sign.setdefault(column, (name, signs[column]))
            if sign != signs[column]:
                raise AmbiguousColumn(
                    f"column {column!r} has different currency signs in {first} and {name}: load them separately"
                )


def disagreement_error(column: str, files: Sequence[str], cause: str, advice: str) -> AmbiguousColumn:
    """Return the error for a column of `files` that would have other values in the notation of their neighbours."""
    more = f" (files with such values: {len(files):,})" if len(files) > 1 else ""
    return AmbiguousColumn(
        f"column {column!r} of {files[0]}{more} may be misread: {cause}. "
        f"If all files are written that way, {advice}; otherwise load them separately"
    )
