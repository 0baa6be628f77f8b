"""Finds the tables of a restore by their names, and says which ranges they take in the backup and in the store."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.format.parts import BackupPart, Block
from pytikv.backup.plan.entry import TargetFacts
from pytikv.backup.plan.table_search import Scan, all_tables, essentials, label, point, spans_of, table_at
from pytikv.backup.spans import Span, joined, meet
from pytikv.errors import InvalidArgument
from pytikv.model.upkeep.footprint import Footprint, TableLocation, footprint, place_of_catalog, renamed

_NAMES_SHOWN: Final = 20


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
        routes = [
            Route(Span("txn", *self.saved.data[0]), old.head, new.head),
            Route(point(old.description_key), old.description_key, new.description_key),
        ]
        # The spans identify a run. Without jobs, they are those of a restore that pytikv 0.4 has begun.
        if self.saved.has_jobs:
            routes.append(Route(_jobs_of(old), old.jobs_head, new.jobs_head))
        if self.saved.has_stored_schema:
            routes.append(Route(Span("txn", old.schema_key, old.schema_key + b"\xff"), old.schema_key, new.schema_key))
        return routes


def _jobs_of(place: TableLocation) -> Span:
    return Span("txn", place.jobs_head, place.jobs_head + b"\xff")


def with_jobs(scan: Scan, table: Footprint) -> Footprint:
    """Return a table of a backup with `has_jobs`."""
    return table._replace(has_jobs=next(scan(_jobs_of(table.place)), None) is not None)


def find_table(scan: Scan, catalogs: Iterable[bytes], name: str, prefix: bytes | None) -> Footprint:
    """Find a table in a backup whose catalog rows have the keys `catalogs`. Raises BackupError."""
    if name.isascii() and (table := _at_prefix(scan, name, prefix or b"")) is not None:
        return table
    listed = [place for place in map(place_of_catalog, catalogs) if place is not None]
    places = listed or [table.place for table in all_tables(scan)]
    fitting = [place for place in places if place.name == name and prefix in (None, place.prefix)]
    if len(fitting) == 1:
        # The catalog row may be in a damaged part that is skipped.
        return table_at(scan, fitting[0]) or footprint(fitting[0], None)
    shown = ", ".join(map(label, (fitting or places)[:_NAMES_SHOWN]))
    if fitting:
        raise BackupError(f"the backup has several such tables, {shown}: choose one with --prefix")
    raise BackupError(
        f"found no table {name!r} in the backup{f', only {shown}' if shown else ''}: check the name, and give the "
        "table's prefix with --prefix if it has one"
    )


def _at_prefix(scan: Scan, name: str, prefix: bytes) -> Footprint | None:
    try:
        table = table_at(scan, TableLocation(name, prefix, is_text=False))
    except BackupDamaged:
        # The table may have text keys, and no key in the damaged part.
        if (table := table_at(scan, TableLocation(name, prefix, is_text=True))) is None:
            raise
    return table or table_at(scan, TableLocation(name, prefix, is_text=True))


def plan_moves(tables: Iterable[Footprint], names: Mapping[str, str], saved: Sequence[Span]) -> list[Move]:
    """Give tables their new `names`. The backup has the spans `saved`. Raises BackupError and InvalidArgument."""
    moves = []
    for table in sorted(tables, key=lambda table: table.place.name):
        name = table.place.name
        if any(span.without(saved) for span in essentials(table)):
            raise BackupError(f"the backup has only a part of table {name!r}: use a backup of the whole keyspace")
        moves.append(Move(table, table if names[name] == name else renamed(table, names[name])))
    for one, other in combinations([move.restored for move in moves], 2):
        if meet(essentials(one), essentials(other)):
            raise InvalidArgument(f"the tables {one.place.name!r} and {other.place.name!r} would have the same keys")
    return moves


def lost_indexes(moves: Iterable[Move]) -> list[str]:
    """Return a warning for each table that gets no indexes under its new name."""
    return [
        f"table {restored.place.name!r} has text keys, so its indexes stay with table {saved.place.name!r}: declare it "
        "without them"
        for saved, restored in moves
        if len(restored.data) < len(saved.data)
    ]


def sequences_of(moves: Iterable[Move]) -> list[Span]:
    """Return the spans of the backup in which the tables' sequences may be."""
    return sorted({span for move in moves for span in spans_of(move.saved.sequences)})


def extras_of(moves: Sequence[Move]) -> list[Route]:
    """Return what is read from the backup besides the routes of `moves`."""
    catalogs = [point(move.saved.place.catalog_key) for move in moves]
    return [Route(span) for span in (*sequences_of(moves), *catalogs)]


def places_in(moves: Iterable[Move], spans: Sequence[Span]) -> list[TableLocation]:
    """Return the new places of the tables that have keys in some spans of the backup."""
    return [restored.place for saved, restored in moves if meet(essentials(saved), spans)]


def table_clears(moves: Sequence[Move], target: TargetFacts, *, replace: bool) -> list[Span]:
    """Return what to delete in the store first. Raises BackupError."""
    found: list[Span] = []
    for move, live in zip(moves, target.tables, strict=True):
        # The live table may have indexes that the backup has not.
        data = spans_of([*move.restored.data, *live.data])
        # A table that was emptied still has its notes.
        notes = spans_of(live.notes)
        if live.has_stored_schema and not live.place.is_text:
            notes.insert(0, point(live.place.lockout_key))
        for span in [*data, *notes] if replace else notes:
            found += span.without(found)
        if live.place.is_text:
            _refuse_shared_indexes(live.place, data, target)
    return joined(found)


def _refuse_shared_indexes(place: TableLocation, data: Sequence[Span], target: TargetFacts) -> None:
    """Text keys of entries do not name their table, so two programs may have given their indexes the same keys."""
    for other in target.text_tables:
        is_neighbour = other.place != place and other.place.prefix == place.prefix
        if is_neighbour and meet(data, spans_of(other.data)):
            raise BackupError(
                f"an index of table {place.name!r} has the same text keys as one of table {other.place.name!r} in "
                f"{target.name}: restore it under a new name with --as"
            )


# --- routes -----------------------------------------------------------------------------------------------------------
# Where the ranges of a backup go in a store, under their old or a new name, and which parts hold them.


class Route(NamedTuple):
    """A span of a backup. Its keys, its start and its end begin with `old`, which becomes `new` in the store."""

    source: Span
    old: bytes = b""
    new: bytes = b""

    def forward(self, span: Span) -> Span:
        """Return a part of `source` as it is in the store."""
        return Span(span.kind, self._moved(span.start), self._moved(span.end))

    def backward(self, span: Span) -> Span:
        """Undo `forward`."""
        return Route(self.source, self.new, self.old).forward(span)

    def moved(self, block: Block) -> Block:
        """Return a block as it is in the store."""
        if self.old == self.new:
            return block
        return Block(self._moved(block.end), list(map(self._moved, block.keys)), block.values, block.expires)

    def _moved(self, key: bytes) -> bytes:
        return self.new + key[len(self.old) :]


class Task(NamedTuple):
    """What one part contributes to the store's `span`."""

    part: BackupPart
    route: Route
    span: Span

    @property
    def source(self) -> Span:
        """The span in the backup."""
        return self.route.backward(self.span)


class PartIndex:
    """Finds the parts of a manifest by their ranges."""

    def __init__(self, parts: Sequence[BackupPart]) -> None:
        # A manifest in one file may mix the kinds. One in pages has a kind after the other, and is not read here.
        self._parts = sorted(parts, key=lambda part: part.span.kind) if isinstance(parts, list) else parts

    def tasks(self, routes: Iterable[Route]) -> Iterator[Task]:
        """Divide routes by parts."""
        for route in routes:
            for part, inside in self.parts_in(route.source):
                yield Task(part, route, route.forward(inside))

    def parts_in(self, span: Span) -> Iterator[tuple[BackupPart, Span]]:
        """Iterate over the parts that overlap `span`, each with the overlap."""
        parts = self._parts
        if not parts:
            return

        def place(one: Span) -> tuple[bool, bytes]:
            return one.kind != parts[0].span.kind, one.start

        first = max(bisect_right(parts, place(span), key=lambda part: place(part.span)) - 1, 0)
        for at in range(first, len(parts)):
            part = parts[at]
            if (inside := span.overlap(part.span)) is not None:
                yield part, inside
            elif at > first:
                return
