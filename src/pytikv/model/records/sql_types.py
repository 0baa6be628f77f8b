"""Find the limits and conversions of a SQLAlchemy column type that the class of its field does not repeat. No I/O.

The width of an integer or a float, and whether a time has a zone, only say how a SQL database stores a value. A table
stores it whole. Source of the names and attributes: `sqlalchemy.types` and `sqlmodel.sql.sqltypes`.
"""

from __future__ import annotations

import decimal
import enum
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from pytikv._dates import datetime
from pytikv.introspection.libraries import sql_variants
from pytikv.model.records.hints import arms_but_none, choices_of, class_of, is_a, notes_of, stored_value

_KNOWN: Final = frozenset(
    {
        *("String", "AutoString", "_Binary", "Enum", "Integer", "Float", "Numeric", "Boolean", "Uuid", "GUID"),
        *("DateTime", "UTCDateTime", "Date", "Time", "_AbstractInterval", "INET", "CIDR"),
        *("JSON", "HSTORE", "ARRAY", "PickleType", "NullType"),
    }
)
_EXACT_COLLATIONS: Final = ("c", "posix", "binary", "bin")
"""The collations, or the last words of their names, that compare texts as a table does."""
_LENGTHS: Final = {"UUID": 36, "IPv4Address": 15, "IPv6Address": 45, "IPvAnyAddress": 45, "EmailStr": 254}
"""The longest text of some types. That of an email address is from RFC 5321."""


class Declared(NamedTuple):
    """What a class says of a field."""

    name: str
    hint: Any
    notes: tuple[Any, ...]
    """The constraints in its `Field`."""

    def limit(self, keyword: str) -> int | None:
        """Return the lowest value that a constraint such as `max_length` has, or None."""
        notes = [*self.notes, *notes_of(self.hint)]
        notes += [inner for note in notes for inner in getattr(note, "metadata", ())]
        return min((value for note in notes if isinstance(value := getattr(note, keyword, None), int)), default=None)


def class_names(value: object) -> set[str]:
    """Return the names of the classes that a value is an instance of."""
    return {one.__name__ for one in type(value).__mro__}


def type_remedies(column_type: Any, field: Declared) -> Iterator[str]:
    """Yield each rule of a column type that does not hold, with what to write."""
    cls = column_type if isinstance(column_type, type) else type(column_type)
    kinds = {one.__name__ for one in cls.__mro__}
    is_own = cls.__module__.partition(".")[0] not in ("sqlalchemy", "sqlmodel")
    if is_own or not kinds & _KNOWN or kinds & {"CITEXT", "SET"}:
        yield (
            f"the column type {cls.__name__} of {field.name!r}, which would neither convert nor check values: remove "
            "it, and do its work in a validator or before you write"
        )
        return
    if column_type is cls:
        try:
            column_type = cls()
        except TypeError:
            return  # the type needs arguments, so SQLAlchemy could not use it either

    if remedy := _of_limits(column_type, kinds, field) or _of_conversions(column_type, kinds, field):
        yield remedy
    for variant in sql_variants(column_type):
        yield from type_remedies(variant, field)
    if "ARRAY" in kinds:
        for arm in arms_but_none(field.hint):
            for item in getattr(arm, "__args__", (Any,))[:1]:
                yield from type_remedies(column_type.item_type, Declared(f"{field.name}[]", item, ()))


def _of_limits(column_type: Any, kinds: set[str], field: Declared) -> str:
    if "Enum" in kinds:
        return _of_choices(column_type, field)
    if "Numeric" in kinds and "Float" not in kinds:
        return _of_digits(column_type.precision, column_type.scale, field)
    length = getattr(column_type, "length", None)
    if length is None or _fits_length(field, length):
        return ""
    return f"the length of the column {field.name!r}: add Field(max_length={length})"


def _fits_length(field: Declared, length: int) -> bool:
    limit = field.limit("max_length")
    if limit is not None and limit <= length:
        return True
    for arm in arms_but_none(field.hint):
        longest = max((len(str(stored_value(one))) for one in choices_of(arm)), default=None)
        if longest is None:
            longest = _LENGTHS.get(getattr(class_of(arm), "__name__", ""))
        if longest is None or longest > length:
            return False
    return True


def _of_digits(precision: int | None, scale: int | None, field: Declared) -> str:
    digits, places = field.limit("max_digits"), field.limit("decimal_places")
    fits = precision is None or (digits is not None and digits - (places or 0) <= precision - (scale or 0))
    if fits and (scale is None or (places is not None and places <= scale)):
        return ""
    given = {"max_digits": precision, "decimal_places": scale}
    line = ", ".join(f"{keyword}={value}" for keyword, value in given.items() if value is not None)
    return f"the precision of the column {field.name!r}: declare it as a Decimal with Field({line})"


def _of_choices(column_type: Any, field: Declared) -> str:
    def is_listed(choice: Any) -> bool:
        if isinstance(choice, enum.Enum):
            return type(choice) is column_type.enum_class or choice.name in listed or choice.value in listed
        return choice in listed

    listed = list(column_type.enums)
    if all(choices_of(arm) and all(map(is_listed, choices_of(arm))) for arm in arms_but_none(field.hint)):
        return ""
    wanted = getattr(column_type.enum_class, "__name__", f"Literal{listed}")
    return f"the enumeration of the column {field.name!r}: declare the field as {wanted}"


def _of_conversions(column_type: Any, kinds: set[str], field: Declared) -> str:
    collation = str(getattr(column_type, "collation", None) or "binary")
    if collation.lower().rpartition("_")[2] not in _EXACT_COLLATIONS:
        return f"the collation {collation!r} of {field.name!r}: remove it, and index a property that folds the text"
    # The column would round, cut or check the values of these classes.
    narrowed: list[tuple[str, tuple[type, ...], str]] = [
        ("Integer", (float, decimal.Decimal), "int"),
        ("Date", (datetime.datetime,), "date"),
        ("Uuid", (str,), "UUID"),
    ]
    for kind, wider, wanted in narrowed:
        if kind in kinds and any(is_a(arm, wider) for arm in arms_but_none(field.hint)):
            return f"the column type {kind} of {field.name!r}: declare the field as {wanted}"
    return ""
