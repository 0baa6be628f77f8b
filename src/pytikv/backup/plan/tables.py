"""Finds the tables of a restore by name, and maps their key ranges in the backup to key ranges in the target."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.format.parts import BackupPart, Block
from pytikv.backup.plan.start_plan import TargetFacts
from pytikv.backup.plan.table_search import Scan, all_tables, data_spans, label, point, spans_of, table_at
from pytikv.backup.spans import Span, any_overlap, joined
from pytikv.errors import InvalidArgument
from pytikv.model.upkeep.footprint import Footprint, TableLocation, footprint, place_of_catalog, renamed

_NAMES_SHOWN: Final = 20


class Move(NamedTuple):
    """A table to restore: its key ranges in the backup (`saved`) and in the target (`restored`)."""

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
        # A run is identified by its spans. Adding this one only if needed lets a restore begun by pytikv 0.4 resume.
        if self.saved.has_jobs:
            routes.append(Route(_jobs_of(old), old.jobs_head, new.jobs_head))
        if self.saved.has_stored_schema:
            routes.append(Route(Span("txn", old.schema_key, old.schema_key + b"\xff"), old.schema_key, new.schema_key))
        return routes


def _jobs_of(place: TableLocation) -> Span:
    return Span("txn", place.jobs_head, place.jobs_head + b"\xff")


def with_jobs(scan: Scan, table: Footprint) -> Footprint:
    """Return `table` with `has_jobs` set to whether the backup holds job state for it."""
    return table._replace(has_jobs=next(scan(_jobs_of(table.place)), None) is not None)


def find_table(scan: Scan, catalogs: Iterable[bytes], name: str, prefix: bytes | None) -> Footprint:
    """Find the table `name` in a backup whose catalog rows have the keys `catalogs`.

    Raises BackupError if there is no such table, or several with different prefixes.
    """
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
        raise BackupError(f"the backup has several tables of that name, {shown}: choose one with --prefix")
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
    """Pair each table with its key ranges under its new name in `names`.

    Raises BackupError if a table is not wholly inside the backup's spans `saved`, and InvalidArgument if two tables
    would overlap in the target.
    """
    moves = []
    for table in sorted(tables, key=lambda table: table.place.name):
        name = table.place.name
        if any(span.without(saved) for span in data_spans(table)):
            raise BackupError(f"the backup has only a part of table {name!r}: use a backup of the whole keyspace")
        moves.append(Move(table, table if names[name] == name else renamed(table, names[name])))
    for one, other in combinations([move.restored for move in moves], 2):
        if any_overlap(data_spans(one), data_spans(other)):
            raise InvalidArgument(f"the tables {one.place.name!r} and {other.place.name!r} would have the same keys")
    return moves


def lost_indexes(moves: Iterable[Move]) -> list[str]:
    """Return a warning for each renamed table whose indexes cannot be restored, because it has text keys."""
    return [
        f"table {restored.place.name!r} is restored without indexes, because their text keys belong to table "
        f"{saved.place.name!r}: declare it without them"
        for saved, restored in moves
        if len(restored.data) < len(saved.data)
    ]


def sequences_of(moves: Iterable[Move]) -> list[Span]:
    """Return the spans of the backup in which the tables' sequences may be."""
    return sorted({span for move in moves for span in spans_of(move.saved.sequences)})


def extras_of(moves: Sequence[Move]) -> list[Route]:
    """Return the routes for the tables' sequences and catalog rows, which `Move.routes` omits."""
    catalogs = [point(move.saved.place.catalog_key) for move in moves]
    return [Route(span) for span in (*sequences_of(moves), *catalogs)]


def places_in(moves: Iterable[Move], spans: Sequence[Span]) -> list[TableLocation]:
    """Return the target locations of those tables whose keys in the backup overlap `spans`."""
    return [restored.place for saved, restored in moves if any_overlap(data_spans(saved), spans)]


def table_clears(moves: Sequence[Move], target: TargetFacts, *, replace: bool) -> list[Span]:
    """Return the spans to delete in the target before tables are restored: metadata, and with `replace` data too."""
    found: list[Span] = []
    for move, live in zip(moves, target.tables, strict=True):
        # The live table may have indexes that the backup has not.
        data = spans_of([*move.restored.data, *live.data])
        # A table without rows can still have metadata keys.
        notes = spans_of(live.notes)
        if live.has_stored_schema and not live.place.is_text:
            notes.insert(0, point(live.place.lockout_key))
        for span in [*data, *notes] if replace else notes:
            found += span.without(found)
        if live.place.is_text:
            _refuse_shared_indexes(live.place, data, target)
    return joined(found)


def _refuse_shared_indexes(place: TableLocation, data: Sequence[Span], target: TargetFacts) -> None:
    """Raise BackupError if another table's index shares keys with `data`. Text index keys omit the table name."""
    for other in target.text_tables:
        is_neighbour = other.place != place and other.place.prefix == place.prefix
        if is_neighbour and any_overlap(data, spans_of(other.data)):
            raise BackupError(
                f"an index of table {place.name!r} has the same text keys as one of table {other.place.name!r} in "
                f"{target.name}: restore it under a new name with --as"
            )


# --- routes -----------------------------------------------------------------------------------------------------------
# Where the ranges of a backup go in a store, under their old or a new name, and which parts hold them.


class Route(NamedTuple):
    """Maps a span of the backup to the target, by replacing the key prefix `old` with `new`."""

    source: Span
    old: bytes = b""
    new: bytes = b""

    def forward(self, span: Span) -> Span:
        """Translate a span within `source` to the target's keys."""
        return Span(span.kind, self._moved(span.start), self._moved(span.end))

    def backward(self, span: Span) -> Span:
        """Translate a span of the target back to the backup's keys."""
        return Route(self.source, self.new, self.old).forward(span)

    def moved(self, block: Block) -> Block:
        """Return `block` with its keys translated to the target's keys."""
        if self.old == self.new:
            return block
        return Block(self._moved(block.end), list(map(self._moved, block.keys)), block.values, block.expires)

    def _moved(self, key: bytes) -> bytes:
        return self.new + key[len(self.old) :]


class Task(NamedTuple):
    """The work of restoring the target's `span` from one part."""

    part: BackupPart
    route: Route
    span: Span

    @property
    def source(self) -> Span:
        """The same span in the backup's keys."""
        return self.route.backward(self.span)


class PartIndex:
    """Looks up the parts of a manifest that overlap a key range."""

    def __init__(self, parts: Sequence[BackupPart]) -> None:
        # An unpaged manifest may interleave the kinds. A paged one is already sorted, and sorting would load all pages.
        self._parts = sorted(parts, key=lambda part: part.span.kind) if isinstance(parts, list) else parts

    def tasks(self, routes: Iterable[Route]) -> Iterator[Task]:
        """Yield a task for each overlap of a route with a part."""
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
