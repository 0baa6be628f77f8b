"""What a load would lose without being told to: columns of its source, stored values, and rows with one key.

A strict client looks before each wave, so it writes no row of the wave in which it finds a loss.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.record_batches import Operation
from pytikv.errors import InvalidArgument
from pytikv.model.errors import shown
from pytikv.model.files.columns import Numbered
from pytikv.model.files.releases import Release
from pytikv.model.records.equality import is_kept
from pytikv.model.rows.by_key import Rows
from pytikv.settings.strictness import Hazard, report
from pytikv.transfer.csv_rows import BadRow

SourceRows = Iterator[Numbered | BadRow]


class Losses:
    """Watches one load. `keep_last`: of the rows with one key, the last one may replace the others."""

    def __init__(self, db: AsyncTransactionClient, rows: Rows[Any], release: Release, *, keep_last: bool) -> None:
        self._db = db
        self._rows = rows
        self._release = release
        self.keep_last = keep_last
        self._strict = db.config.strict
        self._lacking: Sequence[str] = ()
        self._partial: list[tuple[Operation, Sequence[str]]] = []

    def followed(self, source: SourceRows, look_ahead: Callable[[SourceRows], SourceRows]) -> SourceRows:
        """Return the rows of `look_ahead(source)`, and keep track of the fields that the latest of them lacks."""
        if not self._strict:
            return look_ahead(source)
        waiting: collections.deque[Sequence[str]] = collections.deque()

        def read() -> SourceRows:
            for row in source:
                waiting.append(self._release.lacking())
                yield row

        def taken() -> SourceRows:
            for row in look_ahead(read()):
                self._lacking = waiting.popleft()
                yield row

        return taken()

    def check_record(self, record: object) -> None:
        """Report a record of a subclass."""
        self._rows.records.report_subclass(record, self._strict)

    def add(self, operation: Operation) -> None:
        """Note that the latest row is a part of the wave."""
        if self._lacking and not operation.row.has_new_id:
            self._partial.append((operation, self._lacking))

    async def check_wave(self, duplicates: int) -> None:
        """Report the losses of a wave, before it is written. `duplicates`: the rows so far that repeat a key."""
        if self._release.dropped:
            report(Hazard.DROPPED_COLUMN, self._dropping(), strict=self._strict)
        if duplicates and not self.keep_last:
            text = "the source has several rows with one key: remove the others, or pass keep_last=True"
            report(Hazard.DUPLICATE_KEY, InvalidArgument(text), strict=self._strict)
        partial, self._partial = self._partial, []
        if partial:
            await self._check_stored(partial)

    def _dropping(self) -> InvalidArgument:
        names = list(self._release.dropped)
        text = f"the source has {', '.join(map(repr, names))}, which the class would drop"
        return InvalidArgument(f"{text}: rename what is misspelt, or pass drop_columns={names!r}")

    async def _check_stored(self, partial: Sequence[tuple[Operation, Sequence[str]]]) -> None:
        keys = [operation.item[1] for operation, _ in partial]
        stored = await self._rows.get_many(self._db.snapshot(cache=False), keys)
        for (operation, lacking), old in zip(partial, stored, strict=True):
            if old is not None and (names := [name for name in lacking if self._is_reset(name, old, operation)]):
                error = InvalidArgument(
                    f"the source lacks {', '.join(map(repr, names))}, so the stored row {shown(operation.item[1])} "
                    f"would lose its value: add it to the source, or pass reset_fields={list(lacking)!r}"
                )
                report(Hazard.RESET_FIELD, error, strict=self._strict)

    def _is_reset(self, name: str, old: object, operation: Operation) -> bool:
        records = self._rows.records
        field, new = records.fields[name], records.get(operation.row.record, name)
        # Any other value than the default was derived by the class from the fields that the source has.
        is_default = not field.constant or is_kept(field.constant[0], new, field.hint)
        return is_default and not is_kept(records.get(old, name), new, field.hint)
