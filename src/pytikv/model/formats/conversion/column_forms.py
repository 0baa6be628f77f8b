"""Detect the formats of the numbers and dates in the columns of a source, or of several files. No I/O.

A file is looked at before its values are read. A stream cannot be, so each of its values is read by itself, and the
load stops as soon as a column shows that this was wrong.
"""

from __future__ import annotations

import collections
import contextlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.files.csv_rows import BadRow, Note
from pytikv.model.formats.conversion.columns import Pieces, UnclearColumn
from pytikv.model.formats.conversion.notations import ANY_FORM, WHICH_MARK, WHICH_ORDER, Form, marks_of, orders_of
from pytikv.model.formats.conversion.text_values import has_dates, has_numbers
from pytikv.model.records.classes import Records
from pytikv.observe.redaction import with_values

_DAY_OR_MONTH_FIRST: Final = re.compile(r"\n\s*\d\d?[./-]")
_THREE_DIGITS: Final = re.compile(r"\.[^\n]{3}\n")
_TWO_POINTS: Final = re.compile(r"\.[^.\n]*\.")


class ColumnForm:
    """Detects the format of a column: call `look` for all values, then `form`."""

    def __init__(self, name: str, *, has_dates: bool) -> None:
        self.name = name
        self._doubtful = ""
        self._clear: dict[str, str] = {}  # an example of each format
        self.has_dates = has_dates
        self.pointed = ""
        """A value such as `1.250`. Its point is a decimal mark, unless something suggests a decimal comma."""

    def look(self, texts: Sequence[str]) -> None:
        """Take some values into account."""
        joined = "\n" + "\n".join(texts) + "\n"
        if self.has_dates:
            if _DAY_OR_MONTH_FIRST.search(joined):
                self._look_at_each(texts, orders_of)
        # Once a number has shown the decimal point, only those that allow a decimal comma are worth the time.
        elif "." not in self._clear or "," in joined or _THREE_DIGITS.search(joined) or _TWO_POINTS.search(joined):
            self._look_at_each([text for text in texts if "," in text or "." in text], marks_of)

    def _look_at_each(self, texts: Iterable[str], readings: Callable[[str], Iterable[str]]) -> None:
        for text in texts:
            found = set(readings(text))
            if len(found) > 1 and not self._doubtful and (self.has_dates or "," in text):
                self._doubtful = text.strip()
            if len(found) > 1 and not self.has_dates and "." in text:
                self.pointed = self.pointed or text.strip()
            if len(found) == 1:
                self._clear.setdefault(next(iter(found)), text.strip())

    @property
    def shown(self) -> Mapping[str, str]:
        """An example of each format that the values have shown."""
        return self._clear

    @property
    def is_ambiguous(self) -> bool:
        """Whether some value cannot be read, because no other one shows its format."""
        return bool(self._doubtful) and not self._clear

    @property
    def example(self) -> str:
        """A value that shows or needs a format, or an empty text."""
        return next(iter(self._clear.values()), self._doubtful or self.pointed)

    def follow(self, other: ColumnForm) -> None:
        """Take the format that the column has in another file."""
        self._clear = dict(other.shown)

    def check_stream(self) -> None:
        """Raise UnclearColumn if a value that is read by itself has another meaning in this column."""
        if self.pointed and "," in self._clear:
            comma = self._clear[","]
            raise UnclearColumn(f"column {self.name!r} contains {self.pointed!r} and {comma!r}: {WHICH_MARK}")

    def form(self) -> Form:
        """Return the format that fits all values. Raises UnclearColumn if there is none, or more than one."""
        which = WHICH_ORDER if self.has_dates else WHICH_MARK
        if len(self._clear) > 1:
            examples = " and ".join(map(repr, self._clear.values()))
            raise UnclearColumn(f"column {self.name!r} mixes two formats, as in {examples}: {which}")
        if self._clear:
            (one,) = self._clear
            return Form(order=one) if self.has_dates else Form(decimal=one)  # type: ignore[arg-type]  # `one` is of the kind that `has_dates` says
        if self._doubtful:
            raise UnclearColumn(f"column {self.name!r} contains {self._doubtful!r}, which is ambiguous: {which}")
        return ANY_FORM


def pointed_note(column: ColumnForm) -> str:
    """Return the remark for a column in which nothing shows what `1.250` means."""
    text = (
        f"column {column.name!r} contains {column.pointed!r}, whose point is read as a decimal mark: "
        "it may separate thousands, so pass decimal='point' or decimal='comma'"
    )
    return with_values(text, repr(column.pointed))


class ColumnForms:
    """Detects date orders and decimal marks that are not `given`. Raises UnclearColumn for an ambiguous column."""

    def __init__(
        self, records: Records[Any], columns: Sequence[str], given: Form, *, has_semicolons: bool = False
    ) -> None:
        self._has_semicolons = has_semicolons
        self.given = dict.fromkeys(columns, given)
        self._zone = given.zone
        self._looks: list[tuple[int, ColumnForm]] = []
        for at, name in enumerate(columns):
            field = records.fields.get(name)
            if field and ((has_dates(field) and not given.order) or (has_numbers(field) and not given.decimal)):
                self._looks.append((at, ColumnForm(name, has_dates=has_dates(field))))

    def of_file(self, pieces: Pieces, note: Note) -> dict[str, Form]:
        """Return the format of each column. The rows are read only if a format must be detected."""
        self.look(pieces)
        forms = self.decided()
        for column in self.undecided():
            note(pointed_note(column))
        return forms

    @property
    def columns(self) -> list[ColumnForm]:
        """The columns whose formats must be detected."""
        return [look for _, look in self._looks]

    def look(self, pieces: Pieces) -> None:
        """Take the rows of a file into account."""
        for piece in pieces if self._looks else ():
            if isinstance(piece, BadRow):
                continue
            for at, look in self._looks:
                look.look([cells[at] for cells in piece[1] if isinstance(cells[at], str)])

    def undecided(self) -> list[ColumnForm]:
        """Return the columns with a value whose meaning the file has not shown."""
        marks = {mark for one in self.columns if not one.has_dates for mark in one.shown}
        return [one for one in self.columns if one.is_ambiguous or (one.pointed and not one.shown and marks != {"."})]

    def decided(self) -> dict[str, Form]:
        """Return the format of each column, after `look`."""
        self.refuse_points()
        self._refuse_points_with_semicolons()
        return self.given | {one.name: one.form()._replace(zone=self._zone) for one in self.columns}

    def pointed(self) -> list[ColumnForm]:
        """Return the columns with a value such as `1.250`, and none that shows their decimal mark."""
        return [one for _, one in self._looks if one.pointed and not one.shown and not one.is_ambiguous]

    def showing(self, mark: str) -> ColumnForm | None:
        """Return a column with a value that shows this decimal mark."""
        return next((one for _, one in self._looks if mark in one.shown), None)

    def refuse_points(self) -> None:
        """Raise UnclearColumn if the point of `1.250` may separate thousands, because another column has `2,5`."""
        column = next(iter(self.pointed()), None)
        other = self.showing(",") if column else None
        if column and other:
            raise UnclearColumn(
                f"column {column.name!r} contains {column.pointed!r}, but column {other.name!r} has a decimal comma, "
                f"as in {other.shown[',']!r}: {WHICH_MARK}"
            )

    def _refuse_points_with_semicolons(self) -> None:
        # Spreadsheets write semicolons where the comma is the decimal mark.
        column = next(iter(self.pointed()), None) if self._has_semicolons else None
        if column and not self.showing("."):
            raise UnclearColumn(
                f"column {column.name!r} contains {column.pointed!r} in a file with semicolons: {WHICH_MARK}"
            )

    def to_json(self, forms: Mapping[str, Form]) -> dict[str, list[str | None]]:
        """Return what `of_file` has detected, as values of JSON."""
        return {look.name: [forms[look.name].decimal, forms[look.name].order] for _, look in self._looks}

    def from_json(self, held: Mapping[str, Any]) -> dict[str, Form] | None:
        """Undo `to_json`. Return None if the format of another column must be detected."""
        if not all(look.name in held for _, look in self._looks):
            return None
        return self.given | {look.name: Form(*held[look.name])._replace(zone=self._zone) for _, look in self._looks}

    def check(self, cells: Sequence[str]) -> None:
        """Raise UnclearColumn if the rows of a stream so far leave the meaning of a point in doubt."""
        for at, look in self._looks:
            if not look.has_dates and ("." in cells[at] or "," in cells[at]):
                look.look([cells[at]])
                look.check_stream()
        self.refuse_points()
        self._refuse_points_with_semicolons()

    def checked(self, pieces: Pieces) -> Iterator[Any]:
        """Yield the pieces of a stream, each after its `check`."""
        for piece in pieces:
            for cells in () if isinstance(piece, BadRow) else piece[1]:
                self.check(cells)
            yield piece


# --- folder forms -----------------------------------------------------------------------------------------------------
# Decide on the formats of numbers and dates in several files with the same format and separator.
#
# A file that shows its format keeps it. Any other file follows those that do, if they agree and if that
# changes no value which the file has alone.

_ByFile = dict[str, ColumnForm]


def forms_of_files(files: Mapping[str, ColumnForms], note: Note) -> dict[str, Any]:
    """Return the formats of each file, as `ColumnForms.to_json` does. Raises UnclearColumn."""
    clear = collections.defaultdict[tuple[str, str], _ByFile](dict)
    undecided = collections.defaultdict[tuple[str, str], _ByFile](dict)
    for name, file in files.items():
        with _naming(name):
            file.refuse_points()
        for column in file.columns:
            if len(column.shown) == 1:
                clear[_kind(column)][name] = column
        for column in file.undecided():
            undecided[_kind(column)][name] = column
    for kind in clear | undecided:
        _decide_column(clear[kind], undecided[kind], note)
    _decide_by_other_columns(files)
    return {name: _decided(name, file) for name, file in files.items()}


def _decide_by_other_columns(files: Mapping[str, ColumnForms]) -> None:
    """Judge a `1.250` that its column has not explained in any file by the other columns of all files."""
    comma = next((name for name, file in files.items() if file.showing(",")), None)
    point = next(filter(None, (file.showing(".") for file in files.values())), None)
    for name, file in files.items():
        for column in () if file.showing(".") else file.pointed():
            if comma is not None:
                cause = f"its points may separate thousands, because {comma} has a decimal comma"
                raise changed_by_neighbours(column.name, [name], cause, "pass decimal='comma'")
            if point is not None:
                column.follow(point)


def changed_by_neighbours(column: str, files: Sequence[str], cause: str, advice: str) -> UnclearColumn:
    """Return the error for a column that has other values if it follows other files."""
    more = f" (files with such values: {len(files):,})" if len(files) > 1 else ""
    return UnclearColumn(
        f"column {column!r} of {files[0]}{more} would be read differently in this folder than alone: {cause}. "
        f"If all files are written that way, {advice}; otherwise load them separately"
    )


def _kind(column: ColumnForm) -> tuple[str, str]:
    """Return what must be equal for columns to share a format. `03/25/2026` says nothing about `03.04.2026`."""
    return column.name, re.sub(r"\d", "", column.example)[:1] if column.has_dates else ""


def _decide_column(clear: _ByFile, undecided: _ByFile, note: Note) -> None:
    witnesses = {form: name for name, column in clear.items() for form in column.shown}
    examples = " and ".join(f"{clear[name].example!r} in {name}" for name in witnesses.values())
    cells = [repr(clear[name].example) for name in witnesses.values()]
    ambiguous = [name for name, column in undecided.items() if column.is_ambiguous]
    subject = f"column {next(iter((clear or undecided).values())).name!r}"
    if len(witnesses) > 1:
        both = f"{subject} has two formats, as in {examples}"
        if ambiguous:
            raise UnclearColumn(f"{both}, and {ambiguous[0]} may have either: load the files separately")
        note(with_values(f"{both}: each file is read by itself", *cells))
    if not undecided:
        return

    # An ambiguous file has no values by itself, because its load is refused.
    if "," in witnesses and (changed := [name for name, column in undecided.items() if not column.is_ambiguous]):
        cause = f"its points may separate thousands, because {witnesses[',']} has a decimal comma"
        raise changed_by_neighbours(undecided[changed[0]].name, changed, cause, "pass decimal='comma'")
    name = (ambiguous or list(undecided))[0]
    if not witnesses:
        if not ambiguous:
            note(pointed_note(undecided[name]))
        return
    # A point is a decimal mark also without a witness.
    if ambiguous:
        more = f" (files with such values: {len(undecided):,})" if len(undecided) > 1 else ""
        text = (
            f"{subject} contains {undecided[name].example!r} in {name}{more}, which is read in the format of "
            f"{examples}: if their formats differ, load the files separately"
        )
        note(with_values(text, repr(undecided[name].example), *cells))
    for column in undecided.values():
        column.follow(next(iter(clear.values())))


def _decided(name: str, file: ColumnForms) -> Any:
    with _naming(name):
        return file.to_json(file.decided())


@contextlib.contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except UnclearColumn as error:
        raise UnclearColumn(f"{name}: {error}. If other files have another format, load them separately") from None
