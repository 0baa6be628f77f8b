"""The scalar types that a field can have, one entry each. No I/O.

The description of a table, its keys, conditions, text files and Arrow columns all take their facts from `SCALARS`.
Names and key forms are stored, so those of an entry never change. `codec.tuples` has the forms in tuple keys.
"""

import base64
import decimal
import uuid
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from pytikv._support.dates import datetime
from pytikv.codec.fixed_parts import MICROSECOND, microseconds_of, without_zone

DECIMAL_DIGITS: Final = (38, 9)
"""The precision and scale in Arrow of a Decimal whose field declares none."""


class TextKey(NamedTuple):
    """How a type is written in keys that are strings. `is_sorted` says that these sort like the values."""

    write: Callable[[Any], str]
    read: Callable[[str], Any]
    is_sorted: bool = False


class Scalar(NamedTuple):
    """How one scalar type is represented in schemas, keys, text files and Arrow."""

    cls: type
    schema: Mapping[str, str]
    """The JSON Schema of a value as the codec JSON stores it. No two types have the same one."""
    arrow: str
    """The name of the Arrow type of a column."""
    key_name: str = ""
    """The type's name in the catalog's description of a key or index. Empty if keys cannot contain the type."""
    is_kept_by_keys: bool = False
    """Whether decoding a key gives back the exact value. Times and Decimals come back equal, but normalized."""
    text_key: TextKey | None = None
    read_text: Callable[[str], Any] | None = None
    """Parses a cell of a text file, or raises ValueError. If None, `formats.conversion.text_values` does it."""
    pattern: str | None = None
    """A regular expression for stored strings that can go into an Arrow string column without conversion."""
    is_number: bool = False
    """Whether the type is numeric: it compares with other numbers, and text files may use locale separators."""
    pydantic_names: tuple[str, ...] = ()
    """The types of pydantic whose values are instances of `cls`."""

    @property
    def name(self) -> str:
        """The name in a table's description."""
        return self.cls.__name__


def bytes_of_text(text: str) -> bytes:
    """Decode base64. Raises ValueError."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise ValueError("write bytes in base64") from None


def _uuid_of_text(text: str) -> uuid.UUID:
    try:
        return uuid.UUID(text.strip())
    except ValueError:
        raise ValueError("write a UUID as 32 hexadecimal digits, with or without hyphens") from None


def _instant_text(value: datetime.datetime) -> str:
    if value.tzinfo is None:
        raise ValueError("the datetime has no time zone: add one, such as tzinfo=UTC")
    return value.astimezone(datetime.UTC).replace(tzinfo=None).isoformat(timespec="microseconds") + "Z"


def _time_text(value: datetime.time) -> str:
    return without_zone(value).isoformat(timespec="microseconds")


SCALARS: Final = (
    Scalar(
        bool,
        {"type": "boolean"},
        arrow="bool",
        key_name="boolean",
        is_kept_by_keys=True,
        text_key=TextKey(lambda value: "true" if value else "false", {"true": True, "false": False}.__getitem__, True),
    ),
    Scalar(
        int,
        {"type": "integer"},
        arrow="int64",
        key_name="integer",
        is_kept_by_keys=True,
        text_key=TextKey(int.__repr__, int),
        is_number=True,
    ),
    Scalar(float, {"type": "number"}, arrow="float64", key_name="float", is_kept_by_keys=True, is_number=True),
    Scalar(
        str,
        {"type": "string"},
        arrow="string",
        key_name="text",
        is_kept_by_keys=True,
        text_key=TextKey(str, str),
        pydantic_names=("EmailStr",),
    ),
    Scalar(
        bytes,
        {"type": "string", "contentEncoding": "base64"},
        arrow="binary",
        key_name="bytes",
        is_kept_by_keys=True,
        read_text=bytes_of_text,
    ),
    Scalar(
        uuid.UUID,
        {"type": "string", "format": "uuid"},
        arrow="string",
        key_name="UUID",
        is_kept_by_keys=True,
        text_key=TextKey(str, uuid.UUID, True),
        read_text=_uuid_of_text,
        pattern="[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}",
    ),
    Scalar(
        decimal.Decimal,
        {"type": "string", "format": "decimal"},
        arrow=f"decimal{DECIMAL_DIGITS}",
        key_name="decimal",
        is_number=True,
    ),
    Scalar(
        datetime.datetime,
        {"type": "string", "format": "date-time"},
        arrow="timestamp[us, tz=UTC]",
        key_name="instant",
        text_key=TextKey(_instant_text, datetime.datetime.fromisoformat, True),
        pydantic_names=("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"),
    ),
    Scalar(
        datetime.date,
        {"type": "string", "format": "date"},
        arrow="date32",
        key_name="date",
        text_key=TextKey(datetime.date.isoformat, datetime.date.fromisoformat, True),
        pydantic_names=("PastDate", "FutureDate"),
    ),
    Scalar(
        datetime.time,
        {"type": "string", "format": "time"},
        arrow="time64[us]",
        key_name="time",
        text_key=TextKey(_time_text, datetime.time.fromisoformat, True),
    ),
    Scalar(
        datetime.timedelta,
        {"type": "string", "format": "duration"},
        arrow="duration[us]",
        key_name="duration",
        text_key=TextKey(lambda value: str(microseconds_of(value)), lambda text: int(text) * MICROSECOND),
    ),
)
"""A class comes before its base class: bool before int, and datetime before date."""

BY_CLASS: Final[Mapping[type, Scalar]] = {scalar.cls: scalar for scalar in SCALARS}
PYDANTIC_TYPES: Final[Mapping[str, type]] = {name: scalar.cls for scalar in SCALARS for name in scalar.pydantic_names}
"""The class of the values of pydantic's own types, by their names."""


def scalar_of(cls: type) -> Scalar | None:
    """Return the `Scalar` for `cls` or its nearest base class, or None.

    >>> scalar_of(bool).name, scalar_of(type("Email", (str,), {})).name, scalar_of(list)
    ('bool', 'str', None)
    """
    return next((scalar for scalar in SCALARS if issubclass(cls, scalar.cls)), None)
