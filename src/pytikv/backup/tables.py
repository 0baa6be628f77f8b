"""Turns the names of tables into the ranges to restore, and restores their catalog rows and sequences."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import combinations, islice
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.reader import BLOCK_PAIRS
from pytikv.backup.routes import Route, Source
from pytikv.backup.spans import Span, joined
from pytikv.backup.stores import Store, patiently
from pytikv.backup.table_search import all_tables, essentials, label, point, spans_of, table_at, text_tables
from pytikv.backup.writer import Writer
from pytikv.client.pages import Pair
from pytikv.client.txn.blocking import Transaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.catalog import leases
from pytikv.model.schema.footprint import (
    Footprint,
    Place,
    footprint,
    is_catalog,
    later_sequence,
    place_of,
    renamed,
)

_NAMES_SHOWN: Final = 20

logger: Final = logging.getLogger("pytikv.backup")


class Move(NamedTuple):
    """A table in the backup, and as it will be in the store."""

    saved: Footprint
    restored: Footprint

    @property
    def routes(self) -> list[Route]:
        """The ranges to restore, without the catalog row."""
        if self.restored is self.saved:
            return [Route(span) for span in spans_of([*self.saved.data, *self.saved.notes])]
        old, new = self.saved.place, self.restored.place
        return [
            Route(Span("txn", *self.saved.data[0]), old.head, new.head),
            Route(point(old.description_key), old.description_key, new.description_key),
        ]


def new_names(tables: Sequence[str] | None, rename: Mapping[str, str] | None) -> dict[str, str]:
    """Return the name that each table gets. Raises WrongType and InvalidArgument."""
    if tables is not None and (not isinstance(tables, (list, tuple)) or not all(isinstance(t, str) for t in tables)):
        raise WrongType(f"tables must be a list of names, such as ['user'], not {tables!r}")
    if rename is not None and (not isinstance(rename, Mapping) or not all(isinstance(n, str) for n in rename.values())):
        raise WrongType(f"rename must map names to new names, not {rename!r}")
    if tables is not None and not tables:
        raise InvalidArgument("tables is empty: name a table, or leave the argument out to restore everything")
    names = {name: name for name in tables or ()}
    for name in rename or ():
        if name not in names:
            raise InvalidArgument(f"rename has {name!r}, which is not among the tables to restore: add it to tables")
    return names | dict(rename or {})


def _refuse_shared_indexes(store: Store, place: Place, ranges: Sequence[tuple[bytes, bytes]]) -> None:
    """Text keys of entries do not name their table, so two programs may have given their indexes the same keys."""
    for other in text_tables(store.scan, place.prefix):
        if other.place != place and any(
            mine.overlaps(own) for mine in spans_of(ranges) for own in spans_of(other.data)
        ):
            raise BackupError(
                f"an index of table {place.name!r} has the same text keys as one of table {other.place.name!r} in "
                f"{store}: restore it under a new name with --as"
            )


class Tables:
    """The tables that a restore brings back. Raises BackupError and InvalidArgument."""

    def __init__(self, source: Source, names: Mapping[str, str], prefix: bytes | None) -> None:
        self._scan = source.scan_sound
        self._listed = [place for place in map(place_of, source.archive.catalogs) if place is not None]
        self.moves: list[Move] = []
        for name, new in sorted(names.items()):
            table = self._find(name, prefix)
            if any(span.without(source.archive.plan.spans) for span in essentials(table)):
                raise BackupError(f"the backup has only a part of table {name!r}: use a backup of the whole keyspace")
            self.moves.append(Move(table, table if new == name else renamed(table, new)))
        for one, other in combinations([move.restored for move in self.moves], 2):
            if any(mine.overlaps(theirs) for mine in essentials(one) for theirs in essentials(other)):
                raise InvalidArgument(
                    f"the tables {one.place.name!r} and {other.place.name!r} would have the same keys"
                )

    def warn_of_lost_indexes(self) -> None:
        """Name the tables that get no indexes under their new names."""
        for saved, restored in self.moves:
            if len(restored.data) < len(saved.data):
                logger.warning(
                    "table %r has text keys, so its indexes stay with table %r: declare it without them",
                    *(restored.place.name, saved.place.name),
                )

    def _find(self, name: str, prefix: bytes | None) -> Footprint:
        if name.isascii() and (table := self._at_prefix(name, prefix or b"")) is not None:
            return table
        places = self._listed or [table.place for table in all_tables(self._scan)]
        fitting = [place for place in places if place.name == name and prefix in (None, place.prefix)]
        if len(fitting) == 1:
            # The catalog row may be in a damaged part that is skipped.
            return table_at(self._scan, fitting[0]) or footprint(fitting[0], None)
        shown = ", ".join(map(label, (fitting or places)[:_NAMES_SHOWN]))
        if fitting:
            raise BackupError(f"the backup has several such tables, {shown}: choose one with --prefix")
        raise BackupError(
            f"found no table {name!r} in the backup{f', only {shown}' if shown else ''}: check the name, and give the "
            "table's prefix with --prefix if it has one"
        )

    def _at_prefix(self, name: str, prefix: bytes) -> Footprint | None:
        try:
            table = table_at(self._scan, Place(name, prefix, is_text=False))
        except BackupDamaged:
            # The table may have text keys, and no key in the damaged part.
            if (table := table_at(self._scan, Place(name, prefix, is_text=True))) is None:
                raise
        return table or table_at(self._scan, Place(name, prefix, is_text=True))

    @property
    def extras(self) -> list[Route]:
        """What is read from the backup besides the routes of `moves`."""
        return [
            Route(span) for span in (*self._sequences(), *(point(move.saved.place.catalog_key) for move in self.moves))
        ]

    def _sequences(self) -> list[Span]:
        return sorted({span for move in self.moves for span in spans_of(move.saved.sequences)})

    def names_in(self, spans: Sequence[Span]) -> list[str]:
        """Return the new names of the tables that have keys in some spans of the backup."""
        return [
            restored.place.name
            for saved, restored in self.moves
            if any(own.overlaps(span) for own in essentials(saved) for span in spans)
        ]

    def clears(self, store: Store, *, replace: bool) -> list[Span]:
        """Return what to delete in the store first. A table that was emptied still has its notes."""
        found: list[Span] = []
        for move in self.moves:
            place = move.restored.place
            catalog = patiently(partial(store.view("txn").get, place.catalog_key))
            # The live table may have indexes that the backup has not.
            live = footprint(place, catalog if is_catalog(catalog) else None)
            for span in spans_of([*move.restored.data, *live.data, *live.notes] if replace else live.notes):
                found += span.without(found)
            if place.is_text:
                _refuse_shared_indexes(store, place, [*move.restored.data, *live.data])
        return joined(found)

    def raise_sequences(self, writer: Writer) -> None:
        """Move each sequence forward that is behind the backup's, so that it repeats no id of a restored row."""

        def raise_to(pairs: list[Pair], txn: Transaction) -> None:
            present = txn.batch_get([key for key, _ in pairs])
            for key, value in pairs:
                if later_sequence(present.get(key), value) != present.get(key):
                    txn.put(key, value)

        for span in self._sequences():
            saved = self._scan(span)
            while pairs := list(islice(saved, BLOCK_PAIRS)):
                writer.transact(partial(raise_to, pairs))

    def write_catalogs(self, writer: Writer) -> list[Pair]:
        """Write the catalog rows, and return them.

        They are outside the run's spans, because a program that only looks at an empty table writes its catalog row.
        """
        wanted = {move.restored.place.catalog_key: move.restored.catalog for move in self.moves}

        def write(txn: Transaction) -> bool:
            present = txn.batch_get(list(wanted))
            for key, value in wanted.items():
                txn.delete(key) if value is None else txn.put(key, value)
            return any(value != wanted[key] for key, value in present.items())

        if writer.transact(write):
            # Programs follow the former row for a lease, and the last check must see what they write meanwhile.
            time.sleep(leases.LEASE_S)
        return [(key, value) for key, value in wanted.items() if value is not None]
