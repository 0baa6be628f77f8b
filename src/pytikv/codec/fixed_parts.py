"""UUIDs, dates, times and durations as parts of tuple keys. `codec.tuples` lists the formats, which never change."""

import uuid
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from pytikv._support.dates import datetime
from pytikv.errors import InvalidArgument

MICROSECOND: Final = datetime.timedelta(microseconds=1)
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_EPOCH_DAY: Final = _EPOCH.toordinal()


class FixedPart(NamedTuple):
    """The form of a type in tuple keys: a type code and a body of `size` bytes that sorts like the values.

    `write` returns both, and `read` takes the body.
    """

    code: int
    size: int
    write: Callable[[Any], bytes]
    read: Callable[[bytes], Any]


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
    return _EPOCH + (int.from_bytes(body) - (1 << 63)) * MICROSECOND


def _date_key(value: datetime.date) -> bytes:
    return b"\x41" + (value.toordinal() - _EPOCH_DAY + (1 << 31)).to_bytes(4)


def _date_of_key(body: bytes) -> datetime.date:
    return datetime.date.fromordinal(int.from_bytes(body) - (1 << 31) + _EPOCH_DAY)


def without_zone(value: datetime.time) -> datetime.time:
    """Return a time of day. Raises InvalidArgument if it has a zone."""
    # Python cannot order such a time among those without a zone.
    if value.tzinfo is not None:
        raise InvalidArgument("a key cannot contain a time of day with a zone: give the zone a field of its own")
    return value


def _time_key(value: datetime.time) -> bytes:
    moment = datetime.datetime.combine(_EPOCH, without_zone(value), datetime.UTC)
    return b"\x43" + microseconds_of(moment - _EPOCH).to_bytes(5)


def _time_of_key(body: bytes) -> datetime.time:
    since_midnight = int.from_bytes(body) * MICROSECOND
    if since_midnight.days:
        raise ValueError("a time of day is later than 24:00")
    return (_EPOCH + since_midnight).time()


def microseconds_of(value: datetime.timedelta) -> int:
    """Return the length of a duration in microseconds."""
    # Subclasses, such as that of pendulum, have their own arithmetic.
    return datetime.timedelta.__floordiv__(value, MICROSECOND)


def _duration_key(value: datetime.timedelta) -> bytes:
    # 8 bytes would not hold `timedelta.max`.
    return b"\x44" + (microseconds_of(value) + (1 << 71)).to_bytes(9)


def _duration_of_key(body: bytes) -> datetime.timedelta:
    return (int.from_bytes(body) - (1 << 71)) * MICROSECOND


FIXED_PARTS: Final[Mapping[type, FixedPart]] = {
    uuid.UUID: FixedPart(0x30, 16, lambda value: b"\x30" + value.bytes, lambda body: uuid.UUID(bytes=body)),
    datetime.datetime: FixedPart(0x40, 8, _instant_key, _instant_of_key),
    datetime.date: FixedPart(0x41, 4, _date_key, _date_of_key),
    datetime.time: FixedPart(0x43, 5, _time_key, _time_of_key),
    datetime.timedelta: FixedPart(0x44, 9, _duration_key, _duration_of_key),
}
"""A class comes before its base class: datetime before date."""
