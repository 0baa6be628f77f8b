"""The conditions of a query: their forms, and whether a row meets them. No I/O.

    users.query(txn, city="Rome", age=(18, 30))

A condition is a value (equal), a tuple `(low, high)` (half-open; None: no bound), a list or set (any of these values),
`Prefix("ab")` (str or bytes that begin with this), or `Not(condition)`. None can be searched by equality, but is in no
range that has a bound. Neither is NaN. Values must have the field's declared type. To search for a tuple, put it into a
list. A filter compares as Python does, so 1 equals True, whereas keys keep these apart.

If an index has the field as its `each`, the condition is about elements: at least one of them must meet it, whichever
index is used. With `Not`, none of them may.
"""

from __future__ import annotations

import datetime
import decimal
import enum
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal

from pytikv.errors import WrongType
from pytikv.model.errors import shown
from pytikv.model.records.classes import Records, fits, names_of

__all__ = ["Kind", "Not", "Prefix", "checked", "identity_of", "in_range", "kind_of", "listed", "matches"]

Kind = Literal["value", "none", "list", "range", "all", "prefix", "not"]
"""The form of a condition. A list of a single value counts as that value. `all` is a range without bounds."""

_LISTS: Final = (list, set, frozenset)


class Prefix:
    """A condition: str or bytes that begin with `text`."""

    __slots__ = ("text",)

    def __init__(self, text: str | bytes) -> None:
        if not isinstance(text, (str, bytes)):
            raise WrongType(f"Prefix takes a str or bytes, not {type(text).__name__}")
        self.text = text

    def __repr__(self) -> str:
        return f"Prefix({self.text!r})"


class Not:
    """A condition: the rows that do not meet another condition, as in `status=Not("paid")` or `Not(["a", "b"])`.

    `Not("paid")` also finds the rows where the field is None. It is only a filter, so excluded rows are read too.
    """

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __repr__(self) -> str:
        return f"Not({self.value!r})"


def kind_of(wanted: Any) -> Kind:
    """Return the form of a condition."""
    if isinstance(wanted, _LISTS):
        if len(wanted) != 1:
            return "list"
        (wanted,) = wanted
    elif isinstance(wanted, tuple):
        return "all" if wanted[0] is None and wanted[1] is None else "range"
    elif isinstance(wanted, (Prefix, Not)):
        return "prefix" if isinstance(wanted, Prefix) else "not"
    return "none" if wanted is None else "value"


def listed(wanted: Any) -> list[Any]:
    """Return the values of a condition that is a value or a list."""
    return list(wanted) if isinstance(wanted, _LISTS) else [wanted]


def checked(records: Records[Any], field: str, wanted: Any, classes: tuple[type, ...] | None) -> Any:
    """Return a condition with its times in UTC. Raises RowError if it cannot match values of these classes."""
    if isinstance(wanted, Not):
        return Not(checked(records, field, wanted.value, classes))
    if isinstance(wanted, Prefix):
        values: Iterable[Any] = [wanted.text]
    elif isinstance(wanted, tuple):
        if len(wanted) != 2:
            raise records.error(f"needs a range as (low, high), not {shown(wanted)}", field)
        values = wanted
    else:
        values = listed(wanted)
    for value in values:
        if isinstance(value, Not):
            raise records.error(f"needs Not around the whole condition, not inside {shown(wanted)}", field)
        if classes is not None and value is not None and not fits(value, classes):
            raise records.error(f"contains {names_of(classes)}, so it cannot be {shown(value)}", field)
    return _in_utc(wanted)


def _in_utc(wanted: Any) -> Any:
    """Convert the times of a condition to UTC. Python compares times of another zone as unequal to all others if clocks
    are turned back in that hour."""
    if isinstance(wanted, datetime.datetime):
        return wanted if wanted.utcoffset() is None else wanted.astimezone(datetime.UTC)
    for kind in (tuple, *_LISTS):
        if isinstance(wanted, kind):
            return kind(map(_in_utc, wanted))
    return wanted


def identity_of(wanted: Any) -> Any:
    """Return a value whose repr identifies a condition in every process."""
    if isinstance(wanted, Not):
        return ("not", identity_of(wanted.value))
    return sorted(map(repr, wanted)) if isinstance(wanted, _LISTS) else repr(wanted)


def in_range(value: Any, low: Any, high: Any) -> bool:
    """Tell whether a value is from `low` to below `high`. A bound may be None. Raises TypeError."""
    if value is None:
        return low is None and high is None
    at = _ordered(value)
    try:
        return (low is None or at >= _ordered(low)) and (high is None or at < _ordered(high))
    except decimal.InvalidOperation:  # NaN, for which floats return False
        return False


def _ordered(value: Any) -> Any:
    """Return the value to compare. Enums are ordered by their value, as in keys."""
    return value.value if isinstance(value, enum.Enum) else value


def matches(
    records: Records[Any], value_of: Callable[[str], Any], filters: Mapping[str, Any], elements: frozenset[str]
) -> bool:
    """Tell whether a row meets some conditions. Raises RowError if values cannot be compared.

    `elements`: the fields whose conditions are about elements.
    """
    for field, wanted in filters.items():
        value = value_of(field)
        try:
            if not (_has_element(value, wanted) if field in elements else _meets(value, wanted)):
                return False
        except TypeError as error:
            raise records.error(f"has the value {shown(value)}, not comparable with {shown(wanted)}", field) from error
    return True


def _has_element(value: Any, wanted: Any) -> bool:
    if isinstance(wanted, Not):
        return not _has_element(value, wanted.value)
    return value is not None and any(_meets(one, wanted) for one in value)


def _meets(value: Any, wanted: Any) -> bool:
    if isinstance(wanted, _LISTS):
        return value in wanted
    if isinstance(wanted, Prefix):
        # The type checker does not see that both texts have the same type.
        return isinstance(value, type(wanted.text)) and value.startswith(wanted.text)  # type: ignore[arg-type]
    if isinstance(wanted, tuple):
        return in_range(value, *wanted)
    if isinstance(wanted, Not):
        return not _meets(value, wanted.value)
    return bool(value == wanted)
