"""The scalar types that a field can have, one entry each. No I/O.

The description of a table, its keys, conditions, text files and Arrow columns all take their facts from `SCALARS`.
Names and key forms are stored, so those of an entry never change.
"""

from __future__ import annotations

import base64
import decimal
import uuid
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from pytikv._support.dates import datetime
from pytikv.errors import InvalidArgument

DECIMAL_DIGITS: Final = (38, 9)
"""The precision and scale in Arrow of a Decimal whose field declares none."""

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_EPOCH_DAY: Final = _EPOCH.toordinal()
_MICROSECOND: Final = datetime.timedelta(microseconds=1)


class FixedKey(NamedTuple):
    """The form of a type in tuple keys: a type code and a body of `size` bytes that sorts like the values.

    `write` returns both, and `read` takes the body. `storage.tuples` lists the codes, and encodes numbers and texts.
    """

    code: int
    size: int
    write: Callable[[Any], bytes]
    read: Callable[[bytes], Any]


class TextKey(NamedTuple):
    """The form of a type in text keys. `is_sorted`: the texts sort like the values, whatever follows them."""

    write: Callable[[Any], str]
    read: Callable[[str], Any]
    is_sorted: bool = False


class Scalar(NamedTuple):
    """One scalar type."""

    cls: type
    schema: Mapping[str, str]
    """The JSON Schema of a value as the codec JSON stores it. No two types have the same one."""
    arrow: str
    """The name of the Arrow type of a column."""
    key_name: str = ""
    """The name in the catalog's form of a key or an index. Empty: a key cannot contain the type."""
    is_kept_by_keys: bool = False
    """Whether a key returns the value as it was given. Times and Decimals come back equal, but in another form."""
    fixed_key: FixedKey | None = None
    text_key: TextKey | None = None
    read_text: Callable[[str], Any] | None = None
    """Converts the cell of a text file. Raises ValueError. None: see `files.text_values`."""
    pattern: str | None = None
    """A regular expression for stored texts that an Arrow column of texts can take without a conversion."""
    is_number: bool = False
    """Whether values can be equal to those of other such types, and are written with a country's separators."""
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


def _instant_key(value: datetime.datetime) -> bytes:
    zone = value.tzinfo
    if zone is not datetime.UTC and (zone is None or value.utcoffset() is None):
        raise InvalidArgument(
            "a key cannot contain a datetime without a time zone: add one, such as tzinfo=UTC or +00:00 (for all times "
            "of a file: time_zone='UTC')"
        )
    # A division of two timedeltas would take twice as long.
    since = value - _EPOCH
    microseconds = (since.days * 86_400 + since.seconds) * 1_000_000 + since.microseconds
    return b"\x40" + (microseconds + (1 << 63)).to_bytes(8)


def _instant_of_key(body: bytes) -> datetime.datetime:
    return _EPOCH + (int.from_bytes(body) - (1 << 63)) * _MICROSECOND


def _date_key(value: datetime.date) -> bytes:
    return b"\x41" + (value.toordinal() - _EPOCH_DAY + (1 << 31)).to_bytes(4)


def _date_of_key(body: bytes) -> datetime.date:
    return datetime.date.fromordinal(int.from_bytes(body) - (1 << 31) + _EPOCH_DAY)


def _instant_text(value: datetime.datetime) -> str:
    if value.tzinfo is None:
        raise ValueError("the datetime has no time zone: add one, such as tzinfo=UTC")
    return value.astimezone(datetime.UTC).replace(tzinfo=None).isoformat(timespec="microseconds") + "Z"


def _without_zone(value: datetime.time) -> datetime.time:
    # Python cannot order such a time among those without a zone.
    if value.tzinfo is not None:
        raise InvalidArgument("a key cannot contain a time of day with a zone: give the zone a field of its own")
    return value


def _time_key(value: datetime.time) -> bytes:
    moment = datetime.datetime.combine(_EPOCH, _without_zone(value), datetime.UTC)
    return b"\x43" + _microseconds(moment - _EPOCH).to_bytes(5)


def _time_of_key(body: bytes) -> datetime.time:
    since_midnight = int.from_bytes(body) * _MICROSECOND
    if since_midnight.days:
        raise ValueError("a time of day is beyond midnight")
    return (_EPOCH + since_midnight).time()


def _time_text(value: datetime.time) -> str:
    return _without_zone(value).isoformat(timespec="microseconds")


def _microseconds(value: datetime.timedelta) -> int:
    # Subclasses, such as that of pendulum, have their own arithmetic.
    return datetime.timedelta.__floordiv__(value, _MICROSECOND)


def _duration_key(value: datetime.timedelta) -> bytes:
    # 8 bytes would not hold `timedelta.max`.
    return b"\x44" + (_microseconds(value) + (1 << 71)).to_bytes(9)


def _duration_of_key(body: bytes) -> datetime.timedelta:
    return (int.from_bytes(body) - (1 << 71)) * _MICROSECOND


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
        fixed_key=FixedKey(0x30, 16, lambda value: b"\x30" + value.bytes, lambda body: uuid.UUID(bytes=body)),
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
        fixed_key=FixedKey(0x40, 8, _instant_key, _instant_of_key),
        text_key=TextKey(_instant_text, datetime.datetime.fromisoformat, True),
        pydantic_names=("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"),
    ),
    Scalar(
        datetime.date,
        {"type": "string", "format": "date"},
        arrow="date32",
        key_name="date",
        fixed_key=FixedKey(0x41, 4, _date_key, _date_of_key),
        text_key=TextKey(datetime.date.isoformat, datetime.date.fromisoformat, True),
        pydantic_names=("PastDate", "FutureDate"),
    ),
    Scalar(
        datetime.time,
        {"type": "string", "format": "time"},
        arrow="time64[us]",
        key_name="time",
        fixed_key=FixedKey(0x43, 5, _time_key, _time_of_key),
        text_key=TextKey(_time_text, datetime.time.fromisoformat, True),
    ),
    Scalar(
        datetime.timedelta,
        {"type": "string", "format": "duration"},
        arrow="duration[us]",
        key_name="duration",
        fixed_key=FixedKey(0x44, 9, _duration_key, _duration_of_key),
        text_key=TextKey(lambda value: str(_microseconds(value)), lambda text: int(text) * _MICROSECOND),
    ),
)
"""A class comes before its base class: bool before int, and datetime before date."""

BY_CLASS: Final[Mapping[type, Scalar]] = {scalar.cls: scalar for scalar in SCALARS}
PYDANTIC_TYPES: Final[Mapping[str, type]] = {name: scalar.cls for scalar in SCALARS for name in scalar.pydantic_names}
"""The class of the values of pydantic's own types, by their names."""


def scalar_of(cls: type) -> Scalar | None:
    """Return the entry of a class or of its nearest base class, or None.

    >>> scalar_of(bool).name, scalar_of(type("Email", (str,), {})).name, scalar_of(list)
    ('bool', 'str', None)
    """
    return next((scalar for scalar in SCALARS if issubclass(cls, scalar.cls)), None)
