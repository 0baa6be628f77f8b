"""Errors of tables. Messages name table, field and value. Long values are cut, and `redact_keys` hides them."""

from collections.abc import Mapping
from typing import Any, Final

from pytikv.errors import ConfigError, InvalidArgument, KeyExists, WrongType, format_key

_SHOWN: Final = 60
_EXPLAINED: Final = 300


def shown(value: Any) -> str:
    """Return the repr of a value for a message, cut after 60 characters, or ``?`` if keys are redacted.

    >>> shown("x" * 100)
    "'xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx..."
    """
    if format_key(b"") == "?":
        return "?"
    text = repr(value)
    return text if len(text) <= _SHOWN else text[:_SHOWN] + "..."


def explained(error: Exception) -> str:
    """Return the message of another library's error, shortened. If keys are redacted, return only the error's class."""
    if format_key(b"") == "?":
        return type(error).__name__
    listed: Any = getattr(error, "errors", None)
    if listed is not None:  # pydantic, whose own message repeats every input
        found = listed(include_url=False, include_input=False, include_context=False)
        text = "; ".join(f"{'.'.join(map(str, one['loc']))}: {one['msg']}".removeprefix(": ") for one in found[:3])
    else:
        text = str(error)
    return text if len(text) <= _EXPLAINED else text[:_EXPLAINED] + "..."


class SchemaError(ConfigError):
    """A table's declaration contradicts itself, its class, another declaration or the stored schema.

    It is also raised for a migration that is refused, and for a call that needs an index which is not built.
    """

    _quotes_values = True


class RowError(InvalidArgument):
    """A record, a stored row or a query does not fit its table. Nothing was written.

    `table` and `field` name what does not fit; `field` may be empty. `key` is the key of the stored row that cannot be
    read, or None.
    """

    def __init__(self, message: str = "", *, table: str = "", field: str = "", key: Any = None) -> None:
        super().__init__(message)
        self.table = table
        self.field = field
        self.key = key


class RowMissing(RowError):
    """A call that requires a row, such as `Select.one`, found none."""


class StaleRow(RowError):
    """The row was changed or deleted since it was read. `stored` is its current revision, or None if it is gone."""

    def __init__(
        self, message: str = "", *, table: str = "", field: str = "", stored: Any = None, key: Any = None
    ) -> None:
        super().__init__(message, table=table, field=field, key=key)
        self.stored = stored


class ReferenceViolation(RowError):
    """A row's parent is missing, or a row to delete has children. Nothing was written. The transaction can continue.

    `table` is the name of the child table, and `field` the referring field; several are joined by ", ". `parent` is the
    name of the parent table, and `key` the key of the parent row.
    """

    _orphans: Mapping[bytes, tuple[bytes, ReferenceViolation]] = {}
    """For a batch: all rows of the transaction that lack a parent; see `RowWriter.orphans`."""

    def __init__(
        self, message: str = "", *, table: str = "", field: str = "", parent: str = "", key: Any = None
    ) -> None:
        super().__init__(message, table=table, field=field, key=key)
        self.parent = parent


class CheckViolation(RowError):
    """A row fails one of the table's `checks`. Nothing was written. The transaction can continue.

    `check` is the name of the check, and `field` the field that it reads; several are joined by ", ".
    """

    def __init__(
        self, message: str = "", *, table: str = "", field: str = "", check: str = "", key: Any = None
    ) -> None:
        super().__init__(message, table=table, field=field, key=key)
        self.check = check


class CursorError(InvalidArgument):
    """A cursor was changed, cut off, or belongs to another query."""


class RowExists(KeyExists):
    """A row with the same key exists, so the record was not inserted. `table` is the table's name.

    The error is `retryable` if a pessimistic transaction met a row that is newer than its start. `run` then retries.
    """

    _quotes_values = True

    def __init__(self, message: str = "", *, table: str = "", key: bytes | None = None) -> None:
        super().__init__(message, key=key)
        self.table = table


class UniqueViolation(KeyExists):
    """Another row has the same value in a unique index. The row was not written. The transaction can continue.

    `value` is the tuple of the index's fields, `key` the key of the index entry. Like `RowExists`, it is `retryable` if
    the other row is newer than the transaction.
    """

    _quotes_values = True

    def __init__(
        self,
        message: str = "",
        *,
        table: str = "",
        index: str = "",
        value: tuple[Any, ...] = (),
        key: bytes | None = None,
    ) -> None:
        super().__init__(message, key=key)
        self.table = table
        self.index = index
        self.value = value


def read_only(table: str) -> WrongType:
    """Return the error for using the reflected `table` in a write, or in another call that needs its class."""
    return WrongType(f"the reflected table {table!r} is read-only: declare the table with its class for this")
