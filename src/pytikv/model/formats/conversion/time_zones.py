"""Apply the `time_zone` option of a load to the naive datetimes in its records, at any depth. No I/O."""

import copy
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from pytikv._support.dates import datetime
from pytikv.files.csv_rows import BadRow
from pytikv.files.json_values import json_text, read_json
from pytikv.model.formats.conversion.columns import Keyless, Numbered
from pytikv.model.formats.conversion.notations import in_zone
from pytikv.model.formats.conversion.text_values import has_dates
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import aliases_of, arms, is_record, member_hints, notes_of, reachable


def zoned_rows(
    rows: Iterator[Numbered | BadRow], records: Records[Any], zone: datetime.tzinfo | None, *, are_cells: bool = True
) -> Iterator[Numbered | BadRow]:
    """Pass on converted rows, and give the naive datetimes in their records the time zone `zone`.

    `are_cells` says that the cell parsers have already done so for top-level datetime fields.
    """
    if zone is None:
        return rows
    # A message cannot hold a naive time, so its times got their zone before it was created.
    if records.has_own_json:
        return rows
    fields = [field for field in records.fields.values() if not (are_cells and has_dates(field))]
    names = [field.name for field in fields if datetime.datetime in reachable(field.hint)]
    return (_zoned_row(row, records, names, zone) for row in rows) if names else rows


def _zoned_row(
    row: Numbered | BadRow, records: Records[Any], names: Iterable[str], zone: datetime.tzinfo
) -> Numbered | BadRow:
    # A record of the wrong class is rejected later, when it is encoded.
    if isinstance(row, BadRow) or not isinstance(row[1], records.cls):
        return row
    line, record = row
    for name in names:
        value = getattr(record, name, None)
        try:
            changed = _zoned(value, [records.fields[name].hint], zone)
        except ValueError as error:
            return BadRow(line, str(records.error(f"has a time that is invalid in the given time zone: {error}", name)))
        if changed != value:
            record = records.with_field(record, name, changed)
    return Keyless(line, record) if type(row) is Keyless else (line, record)


def _zoned(value: Any, hints: Sequence[Any], zone: datetime.tzinfo) -> Any:
    """Return a copy of `value` whose naive datetimes have `zone`, except where `hints` declare them to be naive."""
    if isinstance(value, datetime.datetime):
        return value if any(map(is_naive, hints)) else in_zone(value, zone)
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


def is_naive(hint: Any) -> bool:
    """Return True if a type hint declares a datetime that must be naive."""
    return _declares(hint, "NaiveDatetime", tz=False)


def _is_aware(hint: Any) -> bool:
    return _declares(hint, "AwareDatetime", tz=True)


def _declares(hint: Any, pydantic_name: str, *, tz: bool) -> bool:
    if any(getattr(note, "tz", None) is tz for note in notes_of(hint)):
        return True
    return any(getattr(one, "__name__", "") == pydantic_name for one in (*arms(hint), *notes_of(hint)))


# --- before validation ------------------------------------------------------------------------------------------------
# Validation rejects a naive datetime where the class declares an aware one. Such values need their time zone before the
# record is built, so `zoned_rows` would come too late.


def has_aware_times(hint: Any) -> bool:
    """Return True if a type hint has datetimes, at any depth, that must have a time zone."""
    inner = (one for arm in reachable(hint) for one in (*typing.get_args(arm), *member_hints(arm).values()))
    return _is_aware(hint) or any(map(_is_aware, inner))


def read_in_zone(read: Callable[[str], Any], hint: Any, zone: datetime.tzinfo, text: str) -> Any:
    """Apply `with_needed_zones` to the JSON `text`, and parse the result with `read`. Raises ValueError."""
    try:
        value = read_json(text)
    except ValueError:
        return read(text)
    changed = with_needed_zones(value, hint, zone)
    return read(text if changed == value else json_text(changed))


def with_needed_zones(value: Any, hint: Any, zone: datetime.tzinfo) -> Any:
    """Return a copy of unvalidated input, with `zone` added wherever `hint` requires an aware datetime.

    Raises ValueError if a clock change skips or repeats such a time.
    """
    if isinstance(value, (str, datetime.datetime)):
        is_day = datetime.date in arms(hint) and isinstance(value, str) and ":" not in value
        return _aware(value, zone) if _is_aware(hint) and str not in arms(hint) and not is_day else value
    for arm in arms(hint):
        if isinstance(value, Mapping):
            value = {name: with_needed_zones(item, _member_hint(arm, name), zone) for name, item in value.items()}
        elif type(value) in (list, tuple):
            value = type(value)(with_needed_zones(item, _item_hint(arm, at), zone) for at, item in enumerate(value))
    return value


def _member_hint(arm: Any, name: Any) -> Any:
    if members := member_hints(arm):
        return members.get(name) or members.get(aliases_of(arm).get(name, ""), Any)
    arguments = typing.get_args(arm)
    return arguments[1] if len(arguments) == 2 else Any


def _item_hint(arm: Any, at: int) -> Any:
    hints = tuple(member_hints(arm).values()) or typing.get_args(arm)
    if hints and (hints[-1] is ... or (len(hints) == 1)):
        return hints[0]
    return hints[at] if at < len(hints) else Any


def _aware(value: str | datetime.datetime, zone: datetime.tzinfo) -> str | datetime.datetime:
    if not isinstance(value, str):
        return in_zone(value, zone)
    # pydantic reads plain digits as a Unix time. Leave these, and any string that is not ISO 8601, to the class.
    if value[4:5] != "-":
        return value
    try:
        moment = datetime.datetime.fromisoformat(value)
    except ValueError:
        return value
    if moment.tzinfo:
        return value
    zoned = in_zone(moment, zone)
    # `isoformat` would drop the nanoseconds that a protobuf `Timestamp` can hold.
    if len(value.partition(".")[2]) > 6:
        return f"{value}{zoned:%:z}"
    return zoned.isoformat()
