"""Decide on the formats of numbers and dates in several files with the same format and separator. No I/O.

A file that shows its format keeps it. Any other file follows those that do, if they agree.
"""

from __future__ import annotations

import collections
import re
from collections.abc import Mapping, Sequence
from typing import Any

from pytikv.model.files.column_forms import ColumnForm, ColumnForms, pointed_note
from pytikv.model.files.columns import UnclearColumn
from pytikv.observe.redaction import with_values
from pytikv.transfer.csv_rows import Note

_ByFile = dict[str, ColumnForm]


def forms_of_files(files: Mapping[str, ColumnForms], note: Note, warn: Note) -> dict[str, Any]:
    """Return the formats of each file, as `ColumnForms.to_json` does. Raises UnclearColumn.

    `warn` is told of columns that get other values than their file has alone.
    """
    clear = collections.defaultdict[tuple[str, str], _ByFile](dict)
    undecided = collections.defaultdict[tuple[str, str], _ByFile](dict)
    for name, file in files.items():
        for column in file.columns:
            if len(column.shown) == 1:
                clear[_kind(column)][name] = column
        for column in file.undecided():
            undecided[_kind(column)][name] = column
    for kind in clear | undecided:
        _decide_column(clear[kind], undecided[kind], note, warn)
    return {name: _decided(name, file) for name, file in files.items()}


def change_warning(column: str, files: Sequence[str], cause: str, advice: str) -> str:
    """Return the warning for a column that follows other files. It may be logged, so it quotes no value."""
    more = f" (files with such values: {len(files):,})" if len(files) > 1 else ""
    return (
        f"column {column!r} of {files[0]}{more} is read differently in this folder than alone: {cause}. "
        f"If all files are written that way, {advice}; otherwise load them separately"
    )


def _kind(column: ColumnForm) -> tuple[str, str]:
    """Return what must be equal for columns to share a format. `03/25/2026` says nothing about `03.04.2026`."""
    return column.name, re.sub(r"\d", "", column.example)[:1] if column.has_dates else ""


def _decide_column(clear: _ByFile, undecided: _ByFile, note: Note, warn: Note) -> None:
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

    name = (ambiguous or list(undecided))[0]
    if len(witnesses) != 1:
        if not ambiguous:
            note(pointed_note(undecided[name]))
        return
    # A point is a decimal mark also without a witness.
    if ambiguous or "." not in witnesses:
        more = f" (files with such values: {len(undecided):,})" if len(undecided) > 1 else ""
        text = (
            f"{subject} contains {undecided[name].example!r} in {name}{more}, which is read in the format of "
            f"{examples}: if their formats differ, load the files separately"
        )
        note(with_values(text, repr(undecided[name].example), *cells))
    # An ambiguous file has no values by itself, because its load is refused.
    if "," in witnesses and (changed := [name for name, column in undecided.items() if not column.is_ambiguous]):
        cause = f"its points separate thousands, because {witnesses[',']} has a decimal comma"
        warn(change_warning(undecided[name].name, changed, cause, "pass decimal='comma'"))
    for column in undecided.values():
        column.follow(next(iter(clear.values())))


def _decided(name: str, file: ColumnForms) -> Any:
    try:
        return file.to_json(file.decided())
    except UnclearColumn as error:
        raise UnclearColumn(f"{name}: {error}. If other files have another format, load them separately") from None
