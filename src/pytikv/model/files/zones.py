"""Give the times within records the time zone of a load, at any depth. No I/O."""

from __future__ import annotations

import copy
import typing
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from pytikv._support.dates import datetime
from pytikv.model.files.columns import Keyless, Numbered
from pytikv.model.files.notations import in_zone
from pytikv.model.files.text_values import has_dates
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import arms, is_record, member_hints, notes_of, reachable
from pytikv.transfer.csv_rows import BadRow


def zoned_rows(
    rows: Iterator[Numbered | BadRow], records: Records[Any], zone: datetime.tzinfo | None, *, are_cells: bool = True
) -> Iterator[Numbered | BadRow]:
    """Return rows whose times have a zone. `are_cells`: the readers of cells have done that for plain fields."""
    if zone is None or records.kind == "protobuf":
        return rows
    fields = [field for field in records.fields.values() if not (are_cells and has_dates(field))]
    names = [field.name for field in fields if datetime.datetime in reachable(field.hint)]
    return (_zoned_row(row, records, names, zone) for row in rows) if names else rows


def _zoned_row(
    row: Numbered | BadRow, records: Records[Any], names: Iterable[str], zone: datetime.tzinfo
) -> Numbered | BadRow:
    # A record of another class is refused when it is encoded.
    if isinstance(row, BadRow) or not isinstance(row[1], records.cls):
        return row
    line, record = row
    for name in names:
        value = getattr(record, name, None)
        try:
            changed = _zoned(value, [records.fields[name].hint], zone)
        except ValueError as error:
            return BadRow(line, str(records.error(f"has a time that cannot get the zone: {error}", name)))
        if changed != value:
            record = records.with_field(record, name, changed)
    return Keyless(line, record) if type(row) is Keyless else (line, record)


def _zoned(value: Any, hints: Sequence[Any], zone: datetime.tzinfo) -> Any:
    """Return a copy of a value with one of the types `hints`. Times that are declared to have no zone get none."""
    if isinstance(value, datetime.datetime):
        return value if any(map(_is_naive, hints)) else in_zone(value, zone)
    if is_record(type(value)):
        return _zoned_record(value, zone)
    if not isinstance(value, (dict, list, tuple, set, frozenset)):
        return value
    declared = [arm for hint in hints for arm in arms(hint)]
    inner = [argument for arm in declared for argument in typing.get_args(arm)]
    members = {name: [hint] for arm in declared for name, hint in member_hints(arm).items()}
    if isinstance(value, dict):
        return {_zoned(key, inner, zone): _zoned(item, members.get(key, inner), zone) for key, item in value.items()}
    named: Any = value
    if hasattr(value, "_fields"):
        return named._make(_zoned(getattr(value, name), members.get(name, ()), zone) for name in named._fields)
    return type(value)(_zoned(item, inner, zone) for item in value)


def _zoned_record(record: Any, zone: datetime.tzinfo) -> Any:
    import msgspec

    changed = copy.copy(record)
    assign: Any = msgspec.structs.force_setattr if isinstance(record, msgspec.Struct) else object.__setattr__
    for name, hint in member_hints(type(record)).items():
        if hasattr(record, name):
            assign(changed, name, _zoned(getattr(record, name), [hint], zone))
    return changed


def _is_naive(hint: Any) -> bool:
    if any(getattr(note, "tz", None) is False for note in notes_of(hint)):
        return True
    return any(getattr(one, "__name__", "") == "NaiveDatetime" for one in (*arms(hint), *notes_of(hint)))
