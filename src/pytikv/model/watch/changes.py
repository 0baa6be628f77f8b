"""The change of a record, and the options of `Table.watch`."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Sequence
from datetime import timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypedDict

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import InvalidArgument, format_key
from pytikv.model.errors import RowError
from pytikv.model.storage.layout import given_key

if TYPE_CHECKING:
    from pytikv.model.rows.by_key import Rows
    from pytikv.types import Timestamp


class WatchOptions(TypedDict, total=False):
    """The options of `TransactionClient.watch`, except the range."""

    start_ts: int | None
    ordered: bool
    keep: str | None
    keep_ttl: int | timedelta
    progress: float | None
    buffer_bytes: int
    skip_source: int | None
    api_v1: bool
    any_version: bool


def _as_declared(part: Any, classes: tuple[type, ...] | None) -> Any:
    """Return the key value `part` as a member of its field's Enum if it is one, and otherwise unchanged."""
    for cls in () if classes is None or type(part) in classes else classes:
        if issubclass(cls, enum.Enum):
            with contextlib.suppress(ValueError):
                return cls(part)
    return part


class RecordChange[R]:
    """A committed write of one row, returned by `Table.watch`. At least one of its two records is not None.

    The key and the records are decoded when they are first used. If one does not fit the class, using it raises
    RowError. The other attributes still work then, and the watch continues with the next change.
    """

    def __init__(
        self,
        rows: Rows[R],
        row_key: bytes,
        commit_ts: Timestamp,
        resume_ts: Timestamp,
        start_ts: Timestamp,
        source: int,
        backend: TxnBackend | None = None,
    ) -> None:
        """For internal use: call `Table.watch` instead."""
        self.commit_ts = commit_ts
        """When the transaction was committed."""
        self.resume_ts = resume_ts
        """The position to store after this change was handled. A watch from there misses nothing."""
        self.start_ts = start_ts
        """Identifies the transaction. Several transactions can have the same `commit_ts`."""
        self.source = source
        """The transaction's option `txn_source`."""
        self._rows = rows
        self._backend = backend
        self._row_key = row_key
        self._places: Sequence[bytes] = (row_key,)
        """The stored keys of the row's values, the main one first."""
        self._new: dict[bytes, bytes | None] = {}
        """The values after the commit that are known so far, by key. None means that the key has no value."""
        self._old: dict[bytes, bytes | None] = {}
        self._is_whole = False
        """Whether all values of this change, and of the other changes of its commit, are known."""

    def __repr__(self) -> str:
        return f"RecordChange({self._rows.schema.name!r}, {format_key(self._row_key)}, commit_ts={int(self.commit_ts)})"

    @cached_property
    def key(self) -> Any:
        """The value of the row's key field, as its record has it. A key of several fields is a tuple."""
        try:
            parts = self._rows.layout.key_of_row(self._row_key)
        except InvalidArgument as error:
            raise self._located(error, "key") from error.__cause__
        classes = map(self._rows.records.classes_of, self._rows.schema.key_fields)
        return given_key(tuple([_as_declared(part, next(classes, None)) for part in parts]))

    @cached_property
    def record(self) -> R | None:
        """The whole record after the transaction. None: the row was deleted."""
        return self._decoded(self._new, "record")

    @cached_property
    def old_record(self) -> R | None:
        """The whole record before the transaction, even if it had expired. None: the row is new."""
        return self._decoded(self._old, "old_record")

    def _decoded(self, values: dict[bytes, bytes | None], name: str) -> R | None:
        if values[self._row_key] is None:
            return None
        stored = [value for place in self._places if (value := values[place]) is not None]
        try:
            record = self._rows.stored.record(self._row_key, stored)
            # The backfill that repairs a row has the unrepaired row as its old record, so only new records are checked.
            if self._backend is not None and values is self._new:
                self._rows.check_record(self._backend, self._row_key, stored, record)
        except RowError as error:
            raise self._located(error, name) from error.__cause__
        as_result = self._rows.records.as_result
        return record if as_result is None else as_result(record)

    def _located(self, error: InvalidArgument, name: str) -> RowError:
        """Return `error` as a RowError that names the attribute `name` and the commit timestamp of this change."""
        return RowError(
            f"{error}. This is the {name} of a change that was committed at {int(self.commit_ts)}: catch the error to "
            f"go on, or watch with start_ts={self.commit_ts - 1} to get the change again",
            table=self._rows.schema.name,
            field=getattr(error, "field", ""),
            key=getattr(error, "key", None),
        )
