"""Decide which rows of a load get ids, and keep rows whose keys nobody has set from replacing each other.

Either all rows of a load have ids, or all get them: a later row could bring a given id again. The default of the id's
field, such as 0, can be both. An export has it as the id of one row, and new records all have it. So the first rows
decide.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.files.csv_rows import BadRow
from pytikv.files.readers import EMPTY_KEY
from pytikv.files.spilling import DuplicateCounter
from pytikv.model.errors import RowError
from pytikv.model.formats.conversion.columns import Keyless, Numbered
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.ids import Ids
from pytikv.model.rows.unset_keys import numbering_fields, replacement_refused

R = TypeVar("R")

_FIRST_STOCK: Final = 256
_MAX_STOCK: Final = 1 << 16
_LOOK_AHEAD: Final = 1000
"""If this many rows at the start all have the default id, they count as new."""
_NO_ID: Final = "the row has no id, but others have: load new rows by themselves, so that they get ids"


class IdAssigner(Generic[R]):
    """The keys of one load. `can_repeat`: it has a checkpoint, so it may write rows again.

    `has_begun`: earlier rows of the source were loaded, so the rows have their ids.

    A load cannot wait while it fills a wave. So it takes ids from a stock, and ends the wave when that is empty.
    """

    def __init__(self, rows: Rows[R], *, can_repeat: bool, has_begun: bool = False) -> None:
        self._rows = rows
        self._records = rows.records
        self._ids = rows.writer.ids
        self._can_repeat = can_repeat
        self._has_begun = has_begun
        self._numbering = numbering_fields(rows.schema, rows.records)
        self._unset_keys = DuplicateCounter()
        self._note: Callable[[str], None] | None = None
        self._stock: list[int] = []
        self._wanted = _FIRST_STOCK
        self.fills = False
        """Whether the rows get their ids from the sequence. It is known once `decided` has yielded a record."""
        self.is_needed = self._ids is not None or bool(self._numbering)
        """Whether any row needs a look."""

    def decided(self, source: Iterator[Numbered | BadRow], note: Callable[[str], None]) -> Iterator[Numbered | BadRow]:
        """Return the rows of a source. Before the first record, they look ahead to decide whether the load `fills`."""
        self._note = note
        if self._ids is not None and not self._has_begun:
            source = self._deciding(self._ids, source, note)
        reason = EMPTY_KEY if self._ids is None else _NO_ID
        return (BadRow(row[0], reason) if type(row) is Keyless and not self.fills else row for row in source)

    def _deciding(
        self, ids: Ids[R], source: Iterator[Numbered | BadRow], note: Callable[[str], None]
    ) -> Iterator[Numbered | BadRow]:
        for row in source:
            if self._is_record(row):
                yield from self._first_rows(ids, itertools.chain([row], source), note)
                break
            yield row
        yield from source

    def _is_record(self, row: Numbered | BadRow) -> bool:
        return not isinstance(row, BadRow) and isinstance(row[1], self._records.cls)

    def _first_rows(
        self, ids: Ids[R], source: Iterator[Numbered | BadRow], note: Callable[[str], None]
    ) -> list[Numbered | BadRow]:
        """Set `fills`, and return the rows that were read for that. Raises RowError if the load may not fill."""
        first: list[Numbered | BadRow] = []
        keys: list[tuple[Any, ...]] = []
        for row in itertools.islice(source, _LOOK_AHEAD):
            if not self._is_record(row):
                first.append(row)
                continue
            record: Any = row[1]
            self.fills = ids.is_missing(record)
            # An id of its own and None are clear. So is a second row with one key, which no export has.
            is_new = self._records.get(record, ids.field) is None or self._key_of(record) in keys
            # A load that can repeat may not fill, so it looks on for a row with an id.
            if not self.fills or (is_new and not self._can_repeat):
                return [*first, row]
            keys.append(self._key_of(record))
            first.append(row if type(row) is Keyless else self._copied(row[0], record))
        if self._can_repeat:
            raise self._records.error(
                "is not set, but a load that can be resumed may write a row twice: give each row its id, or load "
                "without a progress file and without workers",
                ids.field,
            )
        note(f"{ids.field!r} has its default in all of the first rows, so the rows count as new and get other ids")
        return first

    def _copied(self, line: int, record: R) -> Numbered | BadRow:
        """Return a row with a copy of its record, because the source may change the record for its next row."""
        try:
            return line, self._rows.codec.settled(record, reads_back=True)[0]
        except RowError:
            # The record may become valid with its id. Otherwise the load reports it when it is written.
            return line, record

    def _key_of(self, record: R) -> tuple[Any, ...]:
        return tuple([getattr(record, name, None) for name in self._rows.schema.key_fields])

    def check(self, record: R) -> None:
        """Raise RowError if a record does not fit the others, or would replace one of them through an unset key."""
        # A record of another class is refused when it is encoded.
        if not isinstance(record, self._records.cls):
            return
        if self._ids is None:
            self._check_unset_key(record)
        elif not self._is_like_others(self._ids, record):
            text = "is None in only some rows, or has its default: load the rows with ids first, and then the others"
            raise self._records.error(text, self._ids.field)
        elif self._note is not None and not self.fills and self._ids.is_missing(record):
            # A copy of a table may have this id, but so has a new record.
            note, self._note = self._note, None
            note(
                f"other rows have ids, so a row whose {self._ids.field!r} has its default is stored under that "
                "default. Load new rows by themselves, so that they get ids"
            )

    def are_all_set(self, records: Sequence[R]) -> bool:
        """Tell whether all records have their keys, so that `check` has nothing to do."""
        if self._ids is not None:
            return not self.fills and not any(map(self._ids.is_missing, records))
        return not any(self._records.get(record, name) is None for name in self._numbering for record in records)

    def _check_unset_key(self, record: R) -> None:
        unset = [name for name in self._numbering if self._records.get(record, name) is None]
        if unset and self._is_repeated(record):
            raise replacement_refused(self._records, unset[0])

    def _is_like_others(self, ids: Ids[R], record: R) -> bool:
        """Tell whether a record lacks an id if the load `fills`, and has one otherwise."""
        if self.fills:
            return ids.is_missing(record)
        if not ids.is_missing(record):
            return True
        return self._records.get(record, ids.field) is not None and not self._is_repeated(record)

    def _is_repeated(self, record: R) -> bool:
        """Note an unset key, and tell whether an earlier row had it."""
        before = self._unset_keys.count
        self._unset_keys.add([repr(self._rows.layout.key_of(record)).encode()], 1)
        return self._unset_keys.count > before

    @property
    def must_reserve(self) -> bool:
        """Whether the next record needs an id, and the stock is empty."""
        return self.fills and not self._stock

    def next_id(self, record: R) -> int | None:
        """Return the id for a record, or None if the records have their own or this one is of another class."""
        if self.fills and isinstance(record, self._records.cls):
            return self._stock.pop()
        return None

    async def before_wave(self, backend: TxnBackend, keys: Iterable[Any]) -> None:
        """Fill the stock for the next wave, or move the sequence past the keys of this one."""
        if self._ids is None:
            return
        if not self.fills:
            highest = max(map(_last_part, keys), default=-1)
            if highest >= 0:
                await self._ids.blocks.skip(backend, highest)
        elif not self._stock:
            self._stock = (await self._ids.take(backend, self._wanted))[::-1]
            self._wanted = min(4 * self._wanted, _MAX_STOCK)


def _last_part(key: Any) -> int:
    if isinstance(key, tuple):
        return int(key[-1])
    return int(key)
