"""Choose the access path for a query. The choice depends on the query's shape, not on its values. No I/O.

A path can search the conditions on its leading parts: any number of values or lists of values, followed by ranges or
prefixes of one part. The path that searches most conditions wins; `!=` and `~` exclude few rows, so they count half.
Among equals, the best is one that does not end in a range, then the key, a unique index, and the one with the fewest
parts. A path that needs only point lookups replaces the winner. The remaining conditions are filters.

A partial index lacks rows, so it is used only if it is named, or if the query implies its condition, which then counts
half. An index over elements must be named, unless there is a condition on them. With text keys, a row that has None in
an indexed field has no entry, so an index that could miss such a row must be named too.

If no path can search any condition, the query needs `allow_scan`. Without conditions, it uses the key or the named
index. If the query has an order, only the paths that give it take part. Rows are sorted in memory only if no path does
and the query allows it.

The path that is chosen here gives the fixed plan. The other `candidate_paths` race against it.
"""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.errors import RowError, SchemaError
from pytikv.model.expressions.nodes import Expression
from pytikv.model.queries.language.query import spelled_part
from pytikv.model.queries.language.rules import divergent_index_error
from pytikv.model.queries.planning.access_paths import AccessPath, Ordering, Shape
from pytikv.model.queries.planning.plans import IndexFacts
from pytikv.model.queries.planning.searches import EQUAL, Kind
from pytikv.model.records.classes import Records
from pytikv.model.records.terms import Term
from pytikv.model.storage.key_encoding import path_name
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import Index, IndexSchema, Part, index_name, table_schema

_SCAN: Final = "call allow_scan()"
_SORT: Final = "To sort the matching rows in memory, call allow_sort()"
_STORED_ORDER: Final = "for the order of the stored keys, leave out order_by(), and call reverse() to begin at the end"
_FILTERS: Final = (
    "no index can search a function, a substring, an unindexed nested value or collection, or a | that is very long, "
    "has an unindexed alternative or is combined with reverse()"
)


class PathChoice[R]:
    """Chooses the access path for the queries of one shape, or explains why there is none."""

    def __init__(self, layout: Layout, records: Records[R], shape: Shape) -> None:
        self._layout = layout
        self._schema = layout.schema
        self._records = records
        self._shape = shape
        self._kinds: Mapping[str, Kind] = dict(shape.kinds)
        self._elements = {one.each for one in layout.schema.indexes.values() if one.each is not None}
        errors = {name: divergent_index_error(index, records) for name, index in layout.schema.indexes.items()}
        self._divergent = {name: error for name, error in errors.items() if error}
        self.ordering = Ordering(layout, shape, self._elements)

    def best(self) -> AccessPath:
        """Return the access path of the fixed plan. If there is none, raise a RowError that says what would help."""
        shape = self._shape
        for part in shape.order:
            if part.field in self._elements:
                raise self._records.error("is indexed by its elements, so order_by cannot use it", part.field)
        paths = self.paths()
        best = self._best_of(list(filter(None, map(self.ordering.arrange, paths))))
        if best is not None and (self.narrows(best) or self._may_read_all()):
            return best
        if shape.breaks_ties:
            unordered = self._best_of(paths)
            if unordered is not None and (self.narrows(unordered) or self._may_read_all()):
                if shape.may_sort:
                    return dataclasses.replace(unordered, needs_sort=True)
                if not self.ordering.parts:
                    raise self._no_key_order(unordered)
            elif shape.may_sort:
                raise self._no_path()
        # With text keys, even an order by fields with a single value rules out indexes.
        is_for_order = self.ordering.parts or (shape.order and self._schema.is_text)
        raise self._no_order(has_order=best is not None) if is_for_order else self._no_path()

    def paths(self) -> list[AccessPath]:
        """Return the access paths that the query may use, regardless of their order. `using` allows only one."""
        return list(filter(self._searches_correlated, map(self._path, self._candidates())))

    def narrowest(self) -> AccessPath | None:
        """Return the path that searches most conditions, with its rows sorted in memory."""
        path = self._best_of(self.paths())
        return path and dataclasses.replace(path, needs_sort=True)

    def narrows(self, path: AccessPath) -> bool:
        """Return True if `path` searches a condition, or is a partial index whose condition the query implies."""
        return bool(path.served or _implied_condition(self._shape, path))

    def _searches_correlated(self, path: AccessPath) -> bool:
        return self._shape.named is not None or set(path.searched).issuperset(self._shape.correlated)

    def _best_of(self, paths: list[AccessPath]) -> AccessPath | None:
        best = max(paths, key=self.rank, default=None)
        if best is None or self._reads_single_keys(best):
            return best
        direct = [path for path in paths if self._reads_single_keys(path)]
        return max(direct, key=self.rank, default=best)

    def _may_read_all(self) -> bool:
        shape = self._shape
        if shape.scan or shape.named is not None:
            return True
        return not shape.kinds and not shape.has_function

    def rank(self, path: AccessPath) -> tuple[float, ...]:
        """Return the key by which access paths are compared without statistics. The greatest is preferred."""
        is_unique = path.index is not None and path.index.is_unique
        is_wide = path.ends_in_range and self._kinds[path.parts[path.served - 1].field] == "except"
        is_implied = _implied_condition(self._shape, path) is not None
        served = path.served - is_wide / 2 + is_implied / 2
        is_simple = (not path.ends_in_range, not path.merged, path.ties is None)
        return (served, *is_simple, path.index is None, is_unique, -len(path.parts))

    def _reads_single_keys(self, path: AccessPath) -> bool:
        # Any number of rows may have None in a unique index.
        return path.finds_single_keys and all(self._kinds[part.field] != "none" for part in path.parts)

    def _candidates(self) -> Iterator[IndexSchema | None]:
        name, indexes = self._shape.named, self._schema.indexes
        if name is not None:
            if name not in indexes:
                raise self._records.error(f"has no index {name!r}; it has {', '.join(indexes) or 'none'}")
            if name in self._divergent:
                raise self._divergent[name]
            yield indexes[name]
            return
        yield None
        yield from (one for one in indexes.values() if one.name not in self._shape.left_out and self._has_all_rows(one))

    def _has_all_rows(self, index: IndexSchema) -> bool:
        """Return True if every row that can match the query has an entry in `index`."""
        if index.name in self._divergent:
            return False
        if index.where is not None and index.name not in self._shape.implied:
            return False
        if index.each is not None and self._kinds.get(index.each, "filter") == "filter":
            return False
        return self._shape.may_be_none.isdisjoint(index.fields)

    def _path(self, index: IndexSchema | None) -> AccessPath:
        parts, each = (self._schema.key, None) if index is None else (index.parts, index.each)
        served = 0
        for part in parts:
            kind = self._kinds.get(part.field, "filter")
            if kind == "filter" or (part.field in self._elements and part.field != each):
                break
            if kind in ("prefix", "mixed") and not self._layout.encoding.serves_prefix(index, part):
                break  # in descending order, strings with a common prefix are not one range
            if kind in ("range", "all", "except", "mixed") and not self._layout.encoding.serves_range(index, part):
                break
            served += 1
            if kind not in EQUAL:
                return AccessPath(index, parts, served, True)
        # With text keys, None has no range at all.
        single = ("value",) if self._schema.is_text else ("value", "none")
        has_one_value = all(self._kinds[part.field] in single for part in parts[:served])
        return AccessPath(index, parts, served, False, has_one_value)

    # --- errors -------------------------------------------------------------------------------------------------------

    def _no_path(self) -> RowError:
        """Return the error for conditions that no usable path can search, with the most specific advice."""
        schema, error = self._schema, self._records.error
        scan = f"{_SCAN} to read the whole table"
        usable = [field for field, kind in self._shape.kinds if kind != "filter"]

        # First explain an index that would serve the query but may not be used, since the user expects it to work.
        for name, divergent in self._divergent.items():
            index = schema.indexes[name]
            if self._path(index).served or name in self._shape.implied:
                return divergent
        partial = [one for one in self._lacking_rows() if self._path(one).served]
        if partial:
            return error(
                f"has only a partial index for {' and '.join(usable)}, which lacks rows: "
                f"{self._way_to_use(partial[0])} if you want only its rows, or {scan}"
            )
        # No index could search these conditions, so advice to add one would mislead.
        if not usable:
            return error(f"can only filter by these conditions ({_FILTERS}): add another condition, or {scan}")

        # Text keys have two limits of their own. An index that can search the conditions was ruled out because it lacks
        # rows. One that only begins with the right field cannot search that kind of condition.
        firsts = {schema.key[0].field, *(one.parts[0].field for one in schema.indexes.values())}
        if schema.is_text and any(self._path(one).served for one in schema.indexes.values()):
            return error(f"has text keys, so its indexes lack the rows with None: exclude these rows, or {scan}")
        if schema.is_text and firsts.intersection(usable):
            return error(
                f"has text keys, which do not sort like {' and '.join(sorted(firsts.intersection(usable)))}: add "
                f"conditions that an index can use (equality, startswith), or {scan}"
            )

        # A new index would help. If the field itself cannot be indexed, say what can.
        advice = f"add an index, or {scan}"
        if inner := next(filter(None, map(self._records.term_in_holder, usable)), None):
            advice = f"index {inner!r} and compare that in the query, or {scan}"
        if any(Term.parse(name).field not in self._records.fields for name in usable):
            advice += ". A property cannot be indexed: store its value in a field, or use a column expression"
        return error(f"has no key or index that begins with {' or '.join(usable)}: {advice}")

    def _lacking_rows(self) -> list[IndexSchema]:
        """Return the partial indexes whose condition the query does not imply."""
        partial = [one for one in self._schema.indexes.values() if one.where and one.name not in self._divergent]
        return [one for one in partial if one.name not in self._shape.implied]

    def _way_to_use(self, partial: IndexSchema) -> str:
        if partial.condition is None:
            return f"call using({partial.name!r})"
        return f"add the condition {partial.condition!r}"

    def _no_key_order(self, path: AccessPath) -> RowError:
        """Return the error for a query that needs primary key order, as for a limit, which `path` cannot give."""
        if self._shape.reverse and path.index is not None:
            return self._records.error(
                f"finds these rows by index {path.index.name!r}, which does not give the order of the key for "
                f"reverse(): call using({path.index.name!r}) to read that index from its end. {_SORT}"
            )
        parts = [part for part in self.ordering.deciding_parts(path) if part in path.parts]
        example = ", ".join(spelled_part(part) for part in parts if part.field not in self._elements)
        advice = f"order_by({example or '...'})"
        if self._schema.is_text and path.index is not None and not example:
            advice = f"using({path.index.name!r})"
        return self._records.error(
            f"needs an order for first, limit and offset, because {path_name(path.index)} would choose the rows: "
            f"call {advice}, or allow_sort() for the order of the key"
        )

    def _no_order(self, *, has_order: bool) -> RowError:
        """Return the error for an order that no usable path gives, with the index to declare.

        `has_order` says that some path gives the order, but would read the whole table.
        """
        error = self._records.error
        order = ", ".join(map(spelled_part, self._shape.order))
        # No index can help if a field of the order cannot be indexed, so this comes before all advice about indexes.
        for part in self.ordering.parts:
            if inner := self._records.term_in_holder(part.field):
                return error(f"cannot be a part of an index: index {inner!r} and order by that. {_SORT}", part.field)
            if not self._can_index(part.field):
                return error(f"cannot be a part of an index, so order_by cannot use it. {_SORT}", part.field)
        # `using` rules out all other paths, so a new index would not help either.
        if self._shape.named is not None:
            advice = "leave out using(), or call allow_sort()"
            if self._schema.is_text:
                advice = f"{_STORED_ORDER}. {_SORT}"
            return error(f"cannot give the order {order} by index {self._shape.named!r}: {advice}")
        # An existing partial index may be what the user meant, so mention it before suggesting a new one.
        for one in self._lacking_rows():
            path = self.ordering.arrange(self._path(one))
            if path is not None and (path.served or not self._shape.kinds):
                text = f"has only a partial index with the order {order}, which lacks rows"
                return error(f"{text}: {self._way_to_use(one)} if you want only its rows. {_SORT}")

        scan = f"{_SCAN} to read the whole table in this order"
        or_scan = f", or {scan}" if has_order else ""
        # A query that lists its keys reads few rows, so a sort serves it better than a new index.
        if self._path(None).finds_single_keys:
            return error(f"finds these rows by their keys, which do not give the order {order}. {_SORT}{or_scan}")

        # Otherwise a new index is the remedy, unless text keys could not give it this order or all rows.
        index = self._wanted_index()
        path = self.ordering.arrange(self._path(index))
        is_descending = any(part.is_descending for part in index.parts)
        lacks_rows = self._schema.is_text and not self._has_all_rows(index)
        if self._schema.is_text and (path is None or lacks_rows or is_descending):
            return error(f"has text keys, which cannot give the order {order}: {_STORED_ORDER}. {_SORT}")
        if self._path(index).served or not (self._shape.kinds or self._shape.has_function):
            # The index is enough: it searches a condition, or the query has none.
            advice = f"declare {_declaration(index)}{or_scan}"
        else:
            # The index could only give the order, so the query needs a scan in any case.
            advice = f"a condition other than equality on another field is only a filter, so {scan}"
            if not has_order:
                advice += f", and declare {_declaration(index)}"
        asked = f" by {' and '.join(self._kinds)}" if self._kinds else ""
        return error(f"has no key or index that finds rows{asked} in the order {order}: {advice}. {_SORT}")

    def advice(self) -> str | None:
        """Return the source of an `Index(...)` that would speed up the query, or None if no new index would help."""
        index = self._wanted_index()
        ranged = [field for field, kind in self._shape.kinds if kind not in (*EQUAL, "filter", "except")]
        ranged = [field for field in ranged if field not in index.fields and field not in self._elements]
        if ranged and self._can_index(ranged[0]):
            # An index in the query's order still reads many rows, so suggest the range field in place of the order.
            leading = [part for part in index.parts if self._kinds.get(part.field) in EQUAL]
            index = self._index_of((*leading, Part(ranged[0])), index.each)
        searched = self._path(index).served
        if not searched or not all(map(self._can_index, set(index.fields) - self._elements)):
            return None
        if any(path.parts[: len(index.parts)] == index.parts for path in self.paths()):
            return None
        return _declaration(index)

    def _wanted_index(self) -> IndexSchema:
        """Return the ideal index for the query: the fields that it compares for equality, followed by its order."""
        in_order = {part.field for part in self.ordering.parts}
        equal = [field for field, kind in self._shape.kinds if kind in EQUAL and field not in in_order]
        each = next((field for field in equal if field in self._elements), None)
        leading = [
            field for field in equal if field == each or (field not in self._elements and self._can_index(field))
        ]
        order = self.ordering.stated
        if all(part.is_descending for part in order):
            order = [Part(part.field) for part in order]  # it is read backward, and text keys have no Desc
        return self._index_of((*map(Part, leading), *order) or tuple(self.ordering.parts), each)

    def _index_of(self, parts: tuple[Part, ...], each: str | None) -> IndexSchema:
        name = index_name(part.field for part in parts).lstrip("_")[:56]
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


def _implied_condition(shape: Shape, path: AccessPath) -> Expression | None:
    if path.index is not None and path.index.name in shape.implied:
        return path.index.condition
    return None


def _declaration(index: IndexSchema) -> str:
    arguments = [
        *map(spelled_part, index.parts),
        *([f"each={index.each!r}"] if index.each else []),
        *([f"name={index.name!r}"] if index.name != index_name(index.fields) else []),
    ]
    return f"Index({', '.join(arguments)})"


class _Merits(NamedTuple):
    searched: frozenset[str]
    gives_order: bool
    needs_no_rows: bool
    has_few_ranges: bool
    condition: Expression | None
    """The condition of the path's partial index, if the query implies it."""

    @property
    def used_fields(self) -> frozenset[str]:
        if self.condition is None:
            return self.searched
        return self.searched | self.condition.fields

    def include(self, other: _Merits) -> bool:
        if other.condition not in (None, self.condition):
            return False
        if self.gives_order < other.gives_order or self.needs_no_rows < other.needs_no_rows:
            return False
        return self.searched >= other.searched and self.has_few_ranges >= other.has_few_ranges


def candidate_paths(
    choice: PathChoice[Any], shape: Shape, facts: Mapping[str | None, IndexFacts], fixed: AccessPath | None
) -> list[AccessPath]:
    """Return the access paths that take part in a plan race. The fixed plan's path, `fixed`, is preferred among equals.

    A path is left out if another one is at least as good for any data: it searches the same conditions or more, and is
    no worse in the other respects that `_Merits` lists.
    """
    paths = [_with_order(choice, path) for path in choice.paths()]
    has_equality = any(path.served > path.ends_in_range for path in paths) and not shape.one_of
    paths = [
        path for path in paths if _may_be_narrow(shape, path, has_equality) or _may_stop_early(choice, shape, path)
    ]
    paths.sort(key=choice.rank, reverse=True)
    if fixed is not None:
        paths.insert(0, fixed)

    kept: list[tuple[AccessPath, _Merits]] = []
    for path in paths:
        merits = _merits(shape, path, facts[None if path.index is None else path.index.name])
        if shape.one_of and merits.used_fields.isdisjoint(shape.one_of):
            continue
        if not any(others.include(merits) for _, others in kept):
            kept = [(other, others) for other, others in kept if not merits.include(others)]
            kept.append((path, merits))
    return [path for path, _ in kept]


def _with_order(choice: PathChoice[Any], path: AccessPath) -> AccessPath:
    return choice.ordering.arrange(path) or dataclasses.replace(path, needs_sort=True)


def _may_be_narrow(shape: Shape, path: AccessPath, has_equality: bool) -> bool:
    """Return True if `path` may exclude enough rows to be worth racing.

    `has_equality` says that some path of the query searches for a value or a list of values.
    """
    if path.served:
        return True
    if path.index is None or path.index.name not in shape.implied:
        return False
    # A unique partial index usually covers most rows, such as all that are not deleted. Racing it would double the cost
    # of every small query with that condition.
    return not (path.index.is_unique and has_equality)


def _may_stop_early(choice: PathChoice[Any], shape: Shape, path: AccessPath) -> bool:
    """Return True if `path` gives the order of a query with a limit, so that even a full scan may end early."""
    return shape.has_limit and not path.needs_sort and (path.index is None or bool(choice.ordering.parts))


def _merits(shape: Shape, path: AccessPath, facts: IndexFacts) -> _Merits:
    searched = frozenset(path.searched)
    needs_no_rows = False
    if shape.fields is not None and not shape.has_function:
        filtered = {field for field, _ in shape.kinds} - searched
        sorted_by = [part.field for part in shape.order] if path.needs_sort else []
        needs_no_rows = facts.held.issuperset([*shape.fields, *filtered, *sorted_by])
    # Point lookups share a request, and with a limit, ranges that are read in sequence need not all be opened.
    opens_all = not path.finds_single_keys and (path.merged or path.needs_sort or not shape.has_limit)
    has_few_ranges = not opens_all or searched.isdisjoint(shape.long_lists)
    return _Merits(searched, not path.needs_sort, needs_no_rows, has_few_ranges, _implied_condition(shape, path))
