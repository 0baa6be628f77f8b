"""Choose the key or index for a query. The choice depends on the query's shape, not on its values. No I/O.

The table's key and each index are possible *access paths*. A path can use the conditions on its leading parts: any
number of values or lists of values, followed by ranges or prefixes of one part. The path that uses most conditions
wins; `!=` and `~` exclude few rows, so they count half. Among equals, the best is one that does not end in a range,
then the key, a unique index, and the one with the fewest parts. The remaining conditions are checked for each row.
A path that needs only single keys replaces the winner if it gives the rows in the same order.

A partial index is used only if it is named (`index=`), because it lacks rows. The same is true for an index over
elements, unless there is a condition on them. If no path can use any condition, the query must read the whole table,
which needs `scan=True`. Without conditions, the query uses the key or the named index.

With text keys, a row that has None in an indexed field has no entry. An index that could miss a row for this reason is
used only if it is named, and the query reads the whole table if it has no other path.

Rows come in the order of the path: that of its parts, and then that of the table's key. With `order_by`, only the paths
that give this order take part. A path can be read from either end. A field that has a single value does not affect the
order. If leading parts have lists of values, their ranges can be merged by the parts that follow. Rows are never sorted
in memory, so the first page of a query costs no more than its rows.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Final, Generic, NamedTuple, TypeVar

from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.searches import EQUAL, SINGLE, Kind
from pytikv.model.records.classes import Records
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import Index, IndexSchema, Part, table_schema

R = TypeVar("R")

_SORT: Final = "For a small result, use sorted(table.query(...), key=...) instead"


class Shape(NamedTuple):
    """A query without its values. `named` is the index that it must use, `left_out` those that it must not."""

    kinds: tuple[tuple[str, Kind], ...]
    order: tuple[Part, ...] = ()
    named: str | None = None
    scan: bool = False
    left_out: frozenset[str] = frozenset()
    may_be_none: frozenset[str] = frozenset()
    """With text keys: the fields in which a row of the result may have None. Such a row has no entry."""


@dataclasses.dataclass(frozen=True, slots=True)
class AccessPath:
    """The key (`index` is None) or an index, and how a query uses it."""

    index: IndexSchema | None
    parts: tuple[Part, ...]
    served: int
    """Number of leading parts whose conditions the path uses."""
    ends_in_range: bool
    is_backward: bool = False
    """Whether the path gives the query's order when it is read from its end."""
    merged: int = 0
    """Number of leading parts that the order ignores. The ranges of their values must be merged."""

    @property
    def finds_single_keys(self) -> bool:
        """Whether the query has values for all parts of the key or of a unique index."""
        is_unique = self.index is None or self.index.is_unique
        return is_unique and self.served == len(self.parts) and not self.ends_in_range


class PathChoice(Generic[R]):
    """The choice of a path for one shape."""

    def __init__(self, layout: Layout, records: Records[R], shape: Shape) -> None:
        self._layout = layout
        self._schema = layout.schema
        self._records = records
        self._shape = shape
        self._kinds: Mapping[str, Kind] = dict(shape.kinds)
        self._elements = {one.each for one in layout.schema.indexes.values() if one.each is not None}
        self._fixed = {field for field, kind in shape.kinds if kind in SINGLE and field not in self._elements}
        self._order = [part for part in shape.order if part.field not in self._fixed]

    def best(self, *, prefers_keys: bool) -> AccessPath:
        """Return the best path. Raises RowError if there is none, and says what would help."""
        shape = self._shape
        for part in shape.order:
            if part.field in self._elements:
                raise self._records.error("is indexed by its elements, so order_by cannot use it", part.field)
        paths = [path for index in self._candidates() if (path := self._in_order(self._path(index))) is not None]
        best = max(paths, key=self._rank, default=None)
        if best is not None and prefers_keys and not self._reads_single_keys(best):
            direct = [path for path in paths if self._reads_single_keys(path) and self._keeps_order(path, best)]
            best = max(direct, key=self._rank, default=best)
        if best is not None and (best.served or self._may_read_all()):
            return best
        # With text keys, even an order by fields with a single value rules out indexes.
        is_for_order = self._order or (shape.order and self._schema.is_text)
        raise self._no_order(has_order=best is not None) if is_for_order else self._no_path()

    def _may_read_all(self) -> bool:
        shape = self._shape
        if shape.scan or shape.named is not None or not shape.kinds:
            return True
        # Programs have always run these queries without scan=True, so they get all their rows instead of an error.
        passed_over = [one for one in self._schema.indexes.values() if shape.may_be_none.intersection(one.fields)]
        return not shape.order and any(one.where is None and self._path(one).served for one in passed_over)

    def _rank(self, path: AccessPath) -> tuple[float, bool, bool, bool, bool, int]:
        is_unique = path.index is not None and path.index.is_unique
        is_wide = path.ends_in_range and self._kinds[path.parts[path.served - 1].field] == "except"
        served = path.served - is_wide / 2
        return (served, not path.ends_in_range, not path.merged, path.index is None, is_unique, -len(path.parts))

    def _reads_single_keys(self, path: AccessPath) -> bool:
        # Any number of rows may have None in a unique index.
        return path.finds_single_keys and all(self._kinds[part.field] != "none" for part in path.parts)

    def _candidates(self) -> Iterator[IndexSchema | None]:
        name, indexes = self._shape.named, self._schema.indexes
        if name is not None:
            if name not in indexes:
                raise self._records.error(f"has no index {name!r}; it has {', '.join(indexes) or 'none'}")
            yield indexes[name]
            return
        yield None
        yield from (one for one in indexes.values() if one.name not in self._shape.left_out and self._has_all_rows(one))

    def _has_all_rows(self, index: IndexSchema) -> bool:
        """Tell whether every row that can meet the conditions has an entry in an index."""
        if index.where is not None or (index.each is not None and self._kinds.get(index.each, "filter") == "filter"):
            return False
        return self._shape.may_be_none.isdisjoint(index.fields)

    def _path(self, index: IndexSchema | None) -> AccessPath:
        parts, each = (self._schema.key, None) if index is None else (index.parts, index.each)
        served = 0
        for part in parts:
            kind = self._kinds.get(part.field, "filter")
            if kind == "filter" or (part.field in self._elements and part.field != each):
                break
            if kind in ("prefix", "mixed") and not self._layout.serves_prefix(index, part):
                break  # in descending order, texts with a common prefix are not one range
            if kind in ("range", "all", "except", "mixed") and not self._layout.serves_range(index, part):
                break
            served += 1
            if kind not in EQUAL:
                return AccessPath(index, parts, served, True)
        return AccessPath(index, parts, served, False)

    # --- order --------------------------------------------------------------------------------------------------------

    def _in_order(self, path: AccessPath) -> AccessPath | None:
        """Return a path with the direction and the merge that give the query's order, or None."""
        if not self._order or self._has_one_row(path):
            return path
        # A number has a range for each of its classes, so it does not keep the order of the parts that follow.
        numbers = [at for at, part in enumerate(path.parts[: path.served], 1) if self._kinds[part.field] == "number"]
        for merged in range(max(numbers, default=0), path.served - path.ends_in_range + 1):
            is_backward = self._direction(path, merged)
            if is_backward is not None:
                return dataclasses.replace(path, is_backward=is_backward, merged=merged)
        return None

    def _has_one_row(self, path: AccessPath) -> bool:
        return path.finds_single_keys and all(self._kinds[part.field] in ("value", "number") for part in path.parts)

    def _keeps_order(self, path: AccessPath, other: AccessPath) -> bool:
        """Tell whether a path that finds single keys gives its rows in the order of another path."""
        if self._has_one_row(path):
            return True
        own, others = self._deciding_parts(path), self._deciding_parts(other)
        return bool(own) and path.is_backward == other.is_backward and own == others[: len(own)]

    def _deciding_parts(self, path: AccessPath) -> list[Part]:
        parts = dict.fromkeys(self._sorted_by(path, path.merged))
        return [part for part in parts if part.field not in self._fixed]

    def _direction(self, path: AccessPath, merged: int) -> bool | None:
        """Tell whether a path must be read backward to give the order. None: it does not give the order."""
        directions: set[bool] = set()
        known = set(self._fixed)
        given = self._sorted_by(path, merged)
        for wanted in self._order:
            if known.issuperset(self._schema.key_fields):
                break  # no two rows are equal so far
            part = next((one for one in given if one.field not in known), None)
            if part is None or part.field != wanted.field:
                return None
            directions.add(part.is_descending != wanted.is_descending)
            known.add(part.field)
        return None if len(directions) > 1 else True in directions

    def _sorted_by(self, path: AccessPath, merged: int) -> Iterator[Part]:
        """Yield the parts by which the rows of a path are sorted, if the first `merged` parts are ignored."""
        index = path.index
        parts = [(index, part) for at, part in enumerate(path.parts) if at >= merged and not self._is_single(path, at)]
        # Unique entries do not contain the row's key, so it cannot decide between the entries of different ranges.
        if index is not None and not (index.is_unique and merged):
            parts += [(None, part) for part in self._schema.key]
        for owner, part in parts:
            if part.field not in self._fixed and not self._layout.serves_range(owner, part):
                return  # its texts do not sort like its values
            yield part

    def _is_single(self, path: AccessPath, at: int) -> bool:
        return at < path.served and self._kinds[path.parts[at].field] in SINGLE

    # --- errors -------------------------------------------------------------------------------------------------------

    def _no_path(self) -> RowError:
        schema, error = self._schema, self._records.error
        usable = [field for field, kind in self._shape.kinds if kind != "filter"]
        partial = [one.name for one in schema.indexes.values() if one.where is not None and self._path(one).served]
        if partial:
            return error(
                f"has only a partial index for {' and '.join(usable)}, which lacks rows: pass index={partial[0]!r} if "
                "you want only its rows, or scan=True to read the whole table"
            )
        if not usable:
            return error(
                "can only filter by these conditions (Not, | across fields, contains without an index over elements): "
                "add another condition, or pass scan=True to read the whole table"
            )
        firsts = {schema.key[0].field, *(one.parts[0].field for one in schema.indexes.values())}
        if schema.is_text and firsts.intersection(usable):
            return error(
                f"has text keys, which do not sort like {' and '.join(sorted(firsts.intersection(usable)))}: add "
                "conditions that an index can use (equality, startswith), or pass scan=True to read the whole table"
            )
        advice = "add an index, or pass scan=True to read the whole table"
        if not self._records.fields.keys() >= set(usable):
            advice += ". An indexed property must depend on the record alone, and not on the clock"
        return error(f"has no key or index that begins with {' or '.join(usable)}: {advice}")

    def _no_order(self, *, has_order: bool) -> RowError:
        """Return the error that names the index to declare. `has_order`: a path gives the order, but reads all rows."""
        error, order = self._records.error, ", ".join(map(_spelled, self._shape.order))
        for part in self._order:
            if not self._can_index(part.field):
                return error(f"cannot be a part of an index, so order_by cannot use it. {_SORT}", part.field)
        if self._shape.named is not None:
            return error(f"cannot give the order {order} by index {self._shape.named!r}: leave out index=")
        for one in self._schema.indexes.values():
            path = None if one.where is None else self._in_order(self._path(one))
            if path is not None and (path.served or not self._shape.kinds):
                text = f"has only a partial index with the order {order}, which lacks rows: pass index={one.name!r}"
                return error(f"{text} if you want only its rows. {_SORT}")
        index = self._wanted_index()
        path = self._in_order(self._path(index))
        is_descending = any(part.is_descending for part in index.parts)
        lacks_rows = self._schema.is_text and not self._has_all_rows(index)
        if path is None or lacks_rows or (self._schema.is_text and is_descending):
            return error(f"has text keys, which cannot give the order {order}. {_SORT}")
        scan = "pass scan=True to read the whole table in this order"
        if path.served or not self._shape.kinds:
            advice = f"declare {_declaration(index)}" + (f", or {scan}" if has_order else "")
        else:
            advice = f"a condition other than equality on another field is only a filter, so {scan}"
            advice += "" if has_order else f", and declare {_declaration(index)}"
        asked = f" by {' and '.join(self._kinds)}" if self._kinds else ""
        return error(f"has no key or index that finds rows{asked} in the order {order}: {advice}. {_SORT}")

    def _wanted_index(self) -> IndexSchema:
        """Return an index for the query: first the fields that have given values, then the order."""
        in_order = {part.field for part in self._order}
        equal = [field for field, kind in self._shape.kinds if kind in EQUAL and field not in in_order]
        each = next((field for field in equal if field in self._elements), None)
        leading = [
            field for field in equal if field == each or (field not in self._elements and self._can_index(field))
        ]
        order = self._order
        if all(part.is_descending for part in order):
            order = [Part(part.field) for part in order]  # it is read backward, and text keys have no Desc
        parts = (*map(Part, leading), *order)
        name = "_".join(part.field for part in parts).lstrip("_")[:56]
        while name in self._schema.indexes:
            name += "2"
        return IndexSchema(name, parts, each=each)

    def _can_index(self, field: str) -> bool:
        schema = self._schema
        try:
            index = [Index(field, name="trial")]
            table_schema(schema.name, self._records, key=schema.key_fields, index=index, groups=schema.groups)
        except SchemaError:
            return False
        return True


def _spelled(part: Part) -> str:
    return f"Desc({part.field!r})" if part.is_descending else repr(part.field)


def _declaration(index: IndexSchema) -> str:
    arguments = [
        *map(_spelled, index.parts),
        *([f"each={index.each!r}"] if index.each else []),
        *([f"name={index.name!r}"] if index.name != "_".join(index.fields) else []),
    ]
    return f"Index({', '.join(arguments)})"
