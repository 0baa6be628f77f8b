"""Decide whether a load assigns ids from the table's sequence, and keep rows with unset keys from colliding.

Either all rows of a load bring their ids, or all get new ones, because a later row could bring an id that was already
assigned. The default of the id field, such as 0, marks a record as new, as it does for a `put`. In a file or a mapping
it is ambiguous, because an export may have it as the real id of one row. So the load looks at the first rows to decide.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.files.csv_rows import BadRow
from pytikv.files.readers import EMPTY_KEY
from pytikv.files.spilling import DuplicateCounter
from pytikv.model.errors import RowError
from pytikv.model.formats.conversion.columns import Keyless, Numbered
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.ids import Ids
from pytikv.model.rows.unset_keys import numbering_fields, replacement_refused

_FIRST_STOCK: Final = 256
_MAX_STOCK: Final = 1 << 16
_LOOK_AHEAD: Final = 1000
"""If this many rows at the start all have the default id, they count as new."""
_NO_ID: Final = "the row has no id, but others have one: load new rows separately, so that they get ids"


class IdAssigner[R]:
    """Assigns the ids of one load, and checks rows whose keys are not set.

    Filling a wave is synchronous, so ids come from a stock that is reserved in advance. The wave ends when the stock is
    empty.

    Args:
        can_repeat: Whether the load may write a row twice, because it can be resumed. It then may not assign ids.
        has_begun: Whether earlier rows of the source were already loaded, which implies that the rows have their ids.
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
        """Whether the load assigns ids from the sequence. It is known once the first record has been passed on."""
        self.is_needed = self._ids is not None or bool(self._numbering)
        """Whether each row's key must be checked, because the table has a sequence or key fields that may be unset."""

    def decided(self, source: Iterator[Numbered | BadRow], note: Callable[[str], None]) -> Iterator[Numbered | BadRow]:
        """Pass on the rows of `source`, after reading ahead to decide whether the load assigns ids.

        A row without a key becomes a `BadRow`, unless the load assigns ids.
        """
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
        """Read ahead until it is clear whether the rows need ids. Set `fills`, and return the rows that were read.

        Raises RowError if the rows need ids, but the load can be resumed.
        """
        first: list[Numbered | BadRow] = []
        keys: list[tuple[Any, ...]] = []
        for row in itertools.islice(source, _LOOK_AHEAD):
            if not self._is_record(row):
                first.append(row)
                continue
            record: Any = row[1]
            self.fills = ids.is_missing(record)
            # An id of None marks a new row. So does a repeated key, which an export cannot have.
            is_new = self._records.get(record, ids.field) is None or self._key_of(record) in keys
            # A resumable load may not assign ids, so it keeps looking for a row that has one before it gives up.
            if not self.fills or (is_new and not self._can_repeat):
                return [*first, row]
            keys.append(self._key_of(record))
            copied = self._copied(record)
            first.append(Keyless(row[0], copied) if type(row) is Keyless else (row[0], copied))
        if self._can_repeat:
            raise self._records.error(
                "is not set, but a load that can be resumed may write a row twice: give each row its id, or load "
                "without a progress file and without workers",
                ids.field,
            )
        note(
            f"{ids.field!r} has its default in all of the first rows, so the rows count as new and get ids from the "
            "sequence"
        )
        return first

    def _copied(self, record: R) -> R:
        """Return a copy of a record, because the source may modify the original for its next row."""
        try:
            return self._rows.codec.check_for_write(record, reads_back=True)[0]
        except RowError:
            # The record may become valid once it has an id. If not, the load reports the error when it writes the row.
            return record

    def _key_of(self, record: R) -> tuple[Any, ...]:
        return tuple([getattr(record, name, None) for name in self._rows.schema.key_fields])

    def check(self, record: R) -> None:
        """Raise RowError if only some records have ids, or if this record repeats a key that is not set."""
        # A record of the wrong class is rejected later, when it is encoded.
        if not isinstance(record, self._records.cls):
            return
        if self._ids is None:
            self._check_unset_key(record)
        elif not self._is_like_others(self._ids, record):
            text = "is None in only some rows, or has its default: load the rows with ids first, and then the others"
            raise self._records.error(text, self._ids.field)
        elif self._note is not None and not self.fills and self._ids.is_missing(record):
            # The default may be a real id in an export, but the row may also be new. Keep the id, and warn once.
            note, self._note = self._note, None
            note(
                f"other rows have ids, so a row whose {self._ids.field!r} has its default is stored under that "
                "default. Load new rows separately, so that they get ids"
            )

    def are_all_set(self, records: Sequence[R]) -> bool:
        """Return True if all `records` have their keys set, so that they need no individual check of their ids."""
        if self._ids is not None:
            return not self.fills and not any(map(self._ids.is_missing, records))
        return not any(self._records.get(record, name) is None for name in self._numbering for record in records)

    def _check_unset_key(self, record: R) -> None:
        unset = [name for name in self._numbering if self._records.get(record, name) is None]
        if unset and self._is_repeated(record):
            raise replacement_refused(self._records, unset[0])

    def _is_like_others(self, ids: Ids[R], record: R) -> bool:
        """Return True if a record has no id while the load assigns ids, or has one while the load does not."""
        if self.fills:
            return ids.is_missing(record)
        if not ids.is_missing(record):
            return True
        return self._records.get(record, ids.field) is not None and not self._is_repeated(record)

    def _is_repeated(self, record: R) -> bool:
        """Remember the unset key of a record, and return True if an earlier row had the same key."""
        before = self._unset_keys.count
        self._unset_keys.add([repr(self._rows.layout.key_of(record)).encode()], 1)
        return self._unset_keys.count > before

    @property
    def must_reserve(self) -> bool:
        """Whether the load assigns ids and its stock is empty, so that the wave must end to reserve more."""
        return self.fills and not self._stock

    def next_id(self, record: R) -> int | None:
        """Take an id from the stock. Return None if the load assigns no ids, or if the record has the wrong class."""
        if self.fills and isinstance(record, self._records.cls):
            return self._stock.pop()
        return None

    async def before_wave(self, backend: TxnBackend, keys: Iterable[Any]) -> None:
        """Reserve more ids if the load assigns them. Otherwise, advance the sequence past the highest id in `keys`."""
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
