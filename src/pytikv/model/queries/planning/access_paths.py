"""Access paths, the shapes of queries, and `Ordering`, which decides whether a path gives a query's order. No I/O.

A path is sorted by its *parts* (its fields, each with a direction), and then by the table's key. It can be read from
either end. A field that has a single value does not affect the order. If leading parts have lists of values, their
ranges can be merged by the parts that follow.

If a query breaks ties, equal rows come in the order of the table's key, so no other field may stand between its order
and the key. A path that has them in the opposite order gets `Ties`.
"""

import dataclasses
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from pytikv.model.queries.planning.searches import SINGLE, Kind
from pytikv.model.storage.layout import Layout, Span
from pytikv.model.storage.table_schema import IndexSchema, Part

_GAP_ENTRIES: Final = 48
"""Reading this many unwanted entries costs the client less than another request."""
MAX_ENTRIES: Final = 2048
"""The most entries that one scan is expected to find."""
_MEMORY: Final = 0.9
"""The estimate of entries per value falls by at most this factor per query, so a failed scan is seldom retried."""


class Density:
    """Decides which nearby values of a list are read with one scan, which costs less than a request for each.

        city in (11, 21, 31)      11 11 | 12 12 ... 20 20 | 21 21 | 22 22 ... 30 30 | 31 31
        one scan                  ^^^^^      dropped        ^^^^^       dropped       ^^^^^

    Encoded ints and dates of one length lie as far apart as their values, and earlier queries have shown how many
    entries a value has. If a gap holds more, the scan ends after its first page, and the remaining values get scans of
    their own. Only snapshots read in this way, because a transaction would depend on the gaps. Threads may share it.
    """

    __slots__ = ("_entries",)

    def __init__(self) -> None:
        self._entries: float | None = None

    def learn(self, entries: float) -> None:
        """Update the estimated number of index entries per value with `entries`, which a query has found."""
        self._entries = max(1.0, entries, _MEMORY * (self._entries or 0.0))

    def runs(self, spans: Sequence[Span]) -> list[list[Span]]:
        """Group the ascending key ranges `spans`, one for each listed value, so that one scan can read each group."""
        entries = self._entries
        if entries is None or entries > _GAP_ENTRIES:
            return [[span] for span in spans]
        runs: list[list[Span]] = []
        most_gap, most_values = _GAP_ENTRIES / entries, MAX_ENTRIES / entries
        first = last = size = 0
        for span in spans:
            at = int.from_bytes(span.start)
            if at - last <= most_gap and at - first <= most_values and len(span.start) == size:
                runs[-1].append(span)
            else:
                runs.append([span])
                first, size = at, len(span.start)
            last = at
        return runs

    def page_size(self, run: Sequence[Span]) -> int:
        """Return the page size for one scan over the neighboring key ranges `run`, with a safety margin."""
        return int(2 * values_in(run) * (self._entries or 1.0)) + _GAP_ENTRIES


def values_in(run: Sequence[Span]) -> int:
    """Return how many values an integer or date field can have from the first key range of `run` to the last."""
    return int.from_bytes(run[-1].start) - int.from_bytes(run[0].start) + 1


# --- paths ------------------------------------------------------------------------------------------------------------


class Shape(NamedTuple):
    """A query without its values. `named` is the index that it must use, and `left_out` are indexes to avoid."""

    kinds: tuple[tuple[str, Kind], ...]
    order: tuple[Part, ...] = ()
    named: str | None = None
    scan: bool = False
    left_out: frozenset[str] = frozenset()
    may_be_none: frozenset[str] = frozenset()
    """With text keys: the fields in which a row of the result may have None. Such a row has no entry."""
    reverse: bool = False
    breaks_ties: bool = False
    may_sort: bool = False
    has_function: bool = False
    """Whether the query filters by a function."""
    correlated: tuple[str, ...] = ()
    fields: tuple[str, ...] | None = None
    """The fields that the query returns. Only `candidate_paths` reads this, `has_limit` and `long_lists`."""
    has_limit: bool = False
    long_lists: frozenset[str] = frozenset()
    """The fields that are searched for more than `FIRST_KEYS` values."""
    implied: frozenset[str] = frozenset()
    """The partial indexes whose condition each row of the query meets."""
    one_of: frozenset[str] = frozenset()
    """For an arm of a union: fields of which a path must search at least one."""


class Ties(NamedTuple):
    """How to sort rows with equal order values by primary key, if the access path stores them in another order."""

    parts: int
    """Number of leading key parts that tied entries share."""
    reverse: bool
    """Whether the bytes after these parts must be sorted in descending order to give the key order."""
    skipped: int = 0
    """Number of key parts after `parts` to ignore when sorting ties, so that 1, 1.0 and True sort together."""


@dataclasses.dataclass(frozen=True)
class AccessPath:
    """The table's key (`index` is None) or an index, with how a query searches it and reads it in order."""

    index: IndexSchema | None
    parts: tuple[Part, ...]
    served: int
    """Number of leading parts whose conditions the path uses."""
    ends_in_range: bool
    has_one_value: bool = False
    """Whether each searched part has a single value, so that the path has one range."""
    is_backward: bool = False
    """Whether the path gives the query's order when it is read from its end."""
    merged: int = 0
    """Number of leading parts that the order ignores. The ranges of their values must be merged."""
    ties: Ties | None = None
    needs_sort: bool = False
    """Whether the rows must be sorted in memory, because the path does not give the query's order."""
    density: Density = dataclasses.field(default_factory=Density, compare=False, repr=False)

    @cached_property
    def searched(self) -> list[str]:
        """The leading fields of the path that the query searches."""
        return [part.field for part in self.parts[: self.served]]

    @cached_property
    def finds_single_keys(self) -> bool:
        """Whether the query has values for all parts of the key or of a unique index, so it needs no scan."""
        is_unique = self.index is None or self.index.is_unique
        return is_unique and self.served == len(self.parts) and not self.ends_in_range


class Ordering:
    """Decides whether an access path returns rows in the order that a query's `shape` asks for.

    `elements` names the list fields that have an index with one entry for each item.
    """

    def __init__(self, layout: Layout, shape: Shape, elements: Collection[str]) -> None:
        self._layout = layout
        self._schema = layout.schema
        self._shape = shape
        self._kinds = dict(shape.kinds)
        self._fixed = {field for field, kind in shape.kinds if kind in SINGLE and field not in elements}
        self.parts = [part for part in shape.order if part.field not in self._fixed]
        """The order without the fields that have a single value."""
        self.stated = self._without_implied(self.parts)
        """The fields of `parts`, without any primary key fields at the end, since ties are sorted by these anyway."""

    def _without_implied(self, parts: list[Part]) -> list[Part]:
        # Text keys break ties by their texts, which need not sort like their values.
        if not self._shape.breaks_ties or self._schema.is_text:
            return parts
        key = self._schema.key
        whole = self._until_unique([*parts, *key])
        while parts and self._until_unique([*parts[:-1], *key]) == whole:
            parts = parts[:-1]
        return parts

    def _until_unique(self, parts: Iterable[Part], after: Sequence[Part] = ()) -> list[Part]:
        """Return the sort fields among `parts` that can affect the order of the rows.

        Those exclude repeated fields, fields with a single value, the fields in `after`, and everything that follows
        once all fields of the primary key have appeared.
        """
        known = self._fixed | {part.field for part in after}
        found = []
        for part in parts:
            if part.field not in known and not known.issuperset(self._schema.key_fields):
                found.append(part)
                known.add(part.field)
        return found

    def arrange(self, path: AccessPath) -> AccessPath | None:
        """Return `path` set up to return rows in the query's order, or None if that would need a sort in memory.

        The result says in which direction to read, whether to merge ranges, and how to sort equal rows.
        """
        if not (self.parts or self._shape.breaks_ties) or self._has_one_row(path):
            return path
        # A number has a range for each of its classes, so it does not keep the order of the parts that follow.
        numbers = [at for at, part in enumerate(path.parts[: path.served], 1) if self._kinds[part.field] == "number"]
        for merged in range(max(numbers, default=0), path.served - path.ends_in_range + 1):
            is_backward = self._direction(path, merged)
            if is_backward is None:
                continue
            directed = dataclasses.replace(path, is_backward=is_backward, merged=merged)
            if not self._shape.breaks_ties:
                return directed
            if complete := self._with_ties_by_key(directed):
                return complete
        return None

    def _has_one_row(self, path: AccessPath) -> bool:
        return path.finds_single_keys and all(self._kinds[part.field] in ("value", "number") for part in path.parts)

    def deciding_parts(self, path: AccessPath) -> list[Part]:
        """Return the sort fields of `path`, without those that the query restricts to a single value."""
        parts = dict.fromkeys(self._sorted_by(path, path.merged))
        return [part for part in parts if part.field not in self._fixed]

    def _direction(self, path: AccessPath, merged: int) -> bool | None:
        """Return whether `path` must be read backward to give the order, or None if neither direction gives it."""
        directions: set[bool] = set()
        known = set(self._fixed)
        given = self._sorted_by(path, merged)
        for wanted in self.stated:
            if known.issuperset(self._schema.key_fields):
                break  # no two rows are equal so far
            part = next((one for one in given if one.field not in known), None)
            if part is None or part.field != wanted.field:
                return None
            directions.add(part.is_descending != wanted.is_descending)
            known.add(part.field)
        return None if len(directions) > 1 else True in directions

    def _sorted_by(self, path: AccessPath, merged: int) -> Iterator[Part]:
        """Yield the fields by which `path` sorts its rows, if its first `merged` parts are ignored."""
        index = path.index
        parts = [(index, part) for at, part in enumerate(path.parts) if at >= merged and not self._is_single(path, at)]
        # Unique entries do not contain the row's key, so it cannot decide between the entries of different ranges.
        if index is not None and not (index.is_unique and merged):
            parts += [(None, part) for part in self._schema.key]
        for owner, part in parts:
            if part.field not in self._fixed and not self._layout.encoding.serves_range(owner, part):
                return  # as a text key, this field does not sort like its values
            yield part

    def _is_single(self, path: AccessPath, at: int) -> bool:
        return at < path.served and self._kinds[path.parts[at].field] in SINGLE

    def _with_ties_by_key(self, path: AccessPath) -> AccessPath | None:
        """Return `path` set up to return equal rows in primary key order, or None if another field would order them."""
        index, key = path.index, self._schema.key
        by_key = self._until_unique(key, self.stated)
        if not by_key:
            return path
        stored = path.parts if index is None else (*path.parts, *key)
        fields = [part.field for part in stored]
        ordered = max([path.merged, *(fields.index(part.field, path.merged) + 1 for part in self.stated)])
        if index is None:
            if path.merged or path.is_backward:
                return dataclasses.replace(path, ties=Ties(ordered, reverse=False))
            return path

        rest = [part for at, part in enumerate(stored) if at >= ordered and not self._is_single(path, at)]
        deciding = self._until_unique(rest, self.stated)
        reverse = deciding == [Part(part.field, not part.is_descending) for part in by_key]
        if (deciding != by_key and not reverse) or not self._has_keys_after(path, ordered):
            return None
        if not self.stated or reverse == path.is_backward:
            return dataclasses.replace(path, is_backward=reverse)
        return dataclasses.replace(path, ties=Ties(ordered, reverse))

    def _has_keys_after(self, path: AccessPath, ordered: int) -> bool:
        """Return True if entries that tie in the first `ordered` index fields are stored in primary key order."""
        assert path.index is not None
        reaches_key = ordered > len(path.parts)
        # Unique entries do not contain the row's key.
        if path.index.is_unique and (path.merged or reaches_key):
            return False
        if self._schema.is_text:
            # In a text key, a string sorts differently if another part follows it.
            rest = enumerate(path.parts[ordered:], ordered)
            return not reaches_key and all(part.field in self._fixed or self._is_single(path, at) for at, part in rest)
        return True
