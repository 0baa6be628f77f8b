"""Detect the formats of the numbers and dates in all columns of a source. No I/O.

A file is looked at before its values are read. A stream cannot be, so each of its values is read by itself, and the
load stops as soon as a column shows that this was wrong.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.model.files.columns import Pieces, UnclearColumn
from pytikv.model.files.notations import ANY_FORM, WHICH_MARK, WHICH_ORDER, Form, marks_of, orders_of
from pytikv.model.files.text_values import has_dates, has_numbers
from pytikv.model.records.classes import Records
from pytikv.transfer.csv_rows import BadRow, Note

_DAY_OR_MONTH_FIRST: Final = re.compile(r"\n\s*\d\d?[./-]")
_THREE_DIGITS: Final = re.compile(r"\.[^\n]{3}\n")
_TWO_POINTS: Final = re.compile(r"\.[^.\n]*\.")


class ColumnForm:
    """Detects the format of a column: call `look` for all values, then `form`."""

    def __init__(self, name: str, *, has_dates: bool) -> None:
        self.name = name
        self._doubtful = ""
        self._clear: dict[str, str] = {}  # an example of each format
        self._places: dict[str, str] = {}
        self.has_dates = has_dates
        self.pointed = ""
        """A value such as `1.250`. Its point is taken for a decimal mark, unless the column has a decimal comma."""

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

    def add(self, other: ColumnForm, file: str) -> None:
        """Take the values of one file of a folder into account."""
        self._doubtful = self._doubtful or other._doubtful
        self.pointed = self.pointed or other.pointed
        for reading, example in other._clear.items():
            self._clear.setdefault(reading, example)
        for example in (other._doubtful, *other._clear.values()):
            self._places.setdefault(example, f" in {file}")

    @property
    def is_mixed_but_clear(self) -> bool:
        """Whether the values have two formats, and each value shows which one is its own."""
        return len(self._clear) > 1 and not self._doubtful and not self.pointed

    def _shown(self, example: str) -> str:
        return repr(example) + self._places.get(example, "")

    def check_stream(self) -> None:
        """Raise UnclearColumn if a value that is read by itself has another meaning in this column."""
        if self.pointed and "," in self._clear:
            comma = self._clear[","]
            raise UnclearColumn(f"column {self.name!r} contains {self.pointed!r} and {comma!r}: {WHICH_MARK}")

    def form(self) -> Form:
        """Return the format that fits all values. Raises UnclearColumn if there is none, or more than one."""
        which = WHICH_ORDER if self.has_dates else WHICH_MARK
        if len(self._clear) > 1:
            examples = " and ".join(map(self._shown, self._clear.values()))
            raise UnclearColumn(f"column {self.name!r} mixes two formats, as in {examples}: {which}")
        if self._clear:
            (one,) = self._clear
            return Form(order=one) if self.has_dates else Form(decimal=one)  # type: ignore[arg-type]  # `one` is of the kind that `has_dates` says
        if self._doubtful:
            raise UnclearColumn(
                f"column {self.name!r} contains {self._shown(self._doubtful)}, which is ambiguous: {which}"
            )
        return ANY_FORM


def _look_at(pieces: Pieces, looks: Sequence[tuple[int, ColumnForm]]) -> None:
    for piece in pieces if looks else ():
        if isinstance(piece, BadRow):
            continue
        for at, look in looks:
            look.look([cells[at] for cells in piece[1] if isinstance(cells[at], str)])


class ColumnForms:
    """Detects date orders and decimal marks that are not `given`. Raises UnclearColumn for an ambiguous column."""

    def __init__(self, records: Records[Any], columns: Sequence[str], given: Form) -> None:
        self.given = dict.fromkeys(columns, given)
        self._zone = given.zone
        self._looks: list[tuple[int, ColumnForm]] = []
        for at, name in enumerate(columns):
            field = records.fields.get(name)
            if field and ((has_dates(field) and not given.order) or (has_numbers(field) and not given.decimal)):
                self._looks.append((at, ColumnForm(name, has_dates=has_dates(field))))

    def of_file(self, pieces: Pieces, note: Note) -> dict[str, Form]:
        """Return the format of each column. The rows are read only if a format must be detected."""
        _look_at(pieces, self._looks)
        return self._decided(note)

    @property
    def is_complete(self) -> bool:
        """Whether there is no format to detect."""
        return not self._looks

    def look_at_file(self, name: str, columns: Sequence[str], pieces: Pieces) -> None:
        """Take one file of a folder into account, which has its own `columns`."""
        shared = [look for _, look in self._looks if look.name in columns]
        own = [(columns.index(look.name), ColumnForm(look.name, has_dates=look.has_dates)) for look in shared]
        _look_at(pieces, own)
        for look, (_, of_file) in zip(shared, own, strict=True):
            look.add(of_file, name)

    def of_files(self, note: Note) -> dict[str, list[str | None]]:
        """Return the formats for all files, as `to_json` does. Files may differ in a column that leaves no doubt."""
        self._looks = [(at, look) for at, look in self._looks if not look.is_mixed_but_clear]
        return self.to_json(self._decided(note))

    def take(self, decided: Mapping[str, Any]) -> None:
        """Treat the result of `of_files` as given."""
        self.given |= {name: Form(*form)._replace(zone=self._zone) for name, form in decided.items()}
        self._looks = [(at, look) for at, look in self._looks if look.name not in decided]

    def _decided(self, note: Note) -> dict[str, Form]:
        found = {look.name: look.form()._replace(zone=self._zone) for _, look in self._looks}
        marks = {form.decimal for form in found.values() if form.decimal}
        for _, look in self._looks:
            if marks != {"."} and look.pointed and found[look.name].decimal is None:
                note(
                    f"column {look.name!r} contains {look.pointed!r}, whose point is read as a decimal mark: "
                    "it may separate thousands, so pass decimal='point' or decimal='comma'"
                )
        return self.given | found

    def to_json(self, forms: Mapping[str, Form]) -> dict[str, list[str | None]]:
        """Return what `of_file` has detected, as values of JSON."""
        return {look.name: [forms[look.name].decimal, forms[look.name].order] for _, look in self._looks}

    def from_json(self, held: Mapping[str, Any]) -> dict[str, Form] | None:
        """Undo `to_json`. Return None if the format of another column must be detected."""
        if not all(look.name in held for _, look in self._looks):
            return None
        return self.given | {look.name: Form(*held[look.name])._replace(zone=self._zone) for _, look in self._looks}

    def check(self, cells: Sequence[str]) -> None:
        """Raise UnclearColumn if this row of a stream and an earlier one disagree on the decimal mark."""
        for at, look in self._looks:
            if not look.has_dates and ("." in cells[at] or "," in cells[at]):
                look.look([cells[at]])
                look.check_stream()

    def checked(self, pieces: Pieces) -> Iterator[Any]:
        """Yield the pieces of a stream, each after its `check`."""
        for piece in pieces:
            for cells in () if isinstance(piece, BadRow) else piece[1]:
                self.check(cells)
            yield piece
