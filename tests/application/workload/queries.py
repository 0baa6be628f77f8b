"""Draws queries, and the forms in which they return rows."""

from collections.abc import Sequence

from tests.application.truth.query import PERMISSIONS, RECORDS, Query, RowFunction
from tests.application.truth.schema import Reference, Table, names_in, values_of
from tests.application.workload.conditions import Conditions, joined
from tests.application.workload.draw import SORTABLE, Draw, fields_of, flat_extras_of


def draw_query(draw: Draw, table: Table) -> Query:
    conditions = Conditions(draw, table)
    kinds = {_any_conditions: 4, along_a_path: 4, _several_paths: 4, named_index: 1, _repetition: 1}
    kinds |= {_along_two_paths: 1, _along_similar_paths: 1, union: 2.5, _along_a_partial_index: 3}
    query = draw.last_queries[table.name] = draw.kind(kinds)(draw, conditions)
    if draw.chance(0.08):
        last = draw.choice([conditions.function, conditions.guarded_property])()
        functions = [conditions.function()] if draw.chance(0.3) else []
        query = query.but(conditions=(*query.conditions, last, *functions))
    if not query.order and draw.chance(0.25):
        query = query.but(order=_order(draw, table))
    if draw.chance(0.35):
        query = _sliced(draw, query)
    if draw.chance(0.2):
        query = query.but(lacks=draw.some(PERMISSIONS, 1, 2))
    return query.but(is_chained=True) if draw.chance(0.2) else query


def reversed_query(draw: Draw, table: Table) -> Query:
    """Draw a query for rows in the reverse order of their keys."""
    query = draw_query(draw, table)
    return query.but(order=(), using=None, reverse=True)


def overlapping_queries(draw: Draw, table: Table) -> list[Query]:
    """Draw a query with several paths, and wider ones that read the same ranges, as a search with facets does."""
    narrow = _several_paths(draw, Conditions(draw, table))
    queries = [narrow, *(Query(table, (condition,)) for condition in narrow.conditions), narrow]
    if draw.chance(0.3):
        draw.shuffle(queries)
    return [_sliced(draw, query) if draw.chance(0.2) else query for query in queries]


def _path(draw: Draw, table: Table) -> tuple[str, ...]:
    return draw.choice([table.key, *(index.parts for index in table.indexes)])


def _any_conditions(draw: Draw, conditions: Conditions) -> Query:
    return Query(conditions.table, conditions.some(0, 2))


def _several_paths(draw: Draw, conditions: Conditions) -> Query:
    table = conditions.table
    fields = sorted({table.key_fields[0], *(index.fields[0] for index in table.indexes)})
    return Query(table, tuple(map(conditions.on, draw.some(fields, 2, draw.choice([2, 3])))))


def _repetition(draw: Draw, conditions: Conditions) -> Query:
    """A table remembers how earlier queries went."""
    return draw.last_queries.get(conditions.table.name) or _any_conditions(draw, conditions)


def along_a_path(draw: Draw, conditions: Conditions, parts: Sequence[str] = ()) -> Query:
    """Fix the first fields of the key or of an index. Perhaps search the next field, and sort by the rest."""
    parts = parts or _path(draw, conditions.table)
    fields, fixed = names_in(parts), draw.randint(0, len(parts))
    searched = [draw.choice([conditions.equal, conditions.in_list])(field) for field in fields[:fixed]]
    if fixed < len(fields) and draw.chance(0.6):
        searched.append(conditions.on(fields[fixed]))
    partial = [index for index in conditions.table.indexes if index.where and index.parts == parts]
    if partial and draw.chance(0.8):
        searched.append(conditions.of_index(partial[0]))
    order = (
        _either_direction(draw, conditions.table, parts[draw.choice([0, fixed, fixed]) :]) if draw.chance(0.6) else ()
    )
    return Query(conditions.table, (*searched, *conditions.some(0, 1)), order)


def _along_a_partial_index(draw: Draw, conditions: Conditions) -> Query:
    partial = [index for index in conditions.table.indexes if index.where]
    if not partial:
        return along_a_path(draw, conditions)
    index = draw.choice(partial)
    stated = [conditions.of_index(index) for _ in range(draw.choice([1, 1, 2]))]
    searched = [conditions.on(index.fields[0])] if draw.chance(0.6) else []
    return Query(conditions.table, (*searched, *stated))


def union(draw: Draw, conditions: Conditions) -> Query:
    """Join up to four searches with `|`. Their rows overlap."""
    either = joined("|", [_term(draw, conditions) for _ in range(draw.randint(2, 4))])
    return Query(conditions.table, (either, *conditions.some(0, draw.randint(0, 1))))


def _term(draw: Draw, conditions: Conditions) -> RowFunction:
    table = conditions.table
    index = draw.choice([None, *table.indexes])
    *fixed, last = (index.fields if index else table.key_fields)[: draw.choice([1, 1, 3])]
    parts = [*map(conditions.equal, fixed), draw.choice([conditions.equal, conditions.on])(last)]
    if index and index.where:
        parts.append(conditions.of_index(index))
    if draw.chance(0.2):
        parts.append(draw.choice([conditions.on_any_field, conditions.either])())
    return joined("&", parts)


def _along_two_paths(draw: Draw, conditions: Conditions) -> Query:
    """Join searches of two paths with `|`. The order may have a field that one of them fixes."""
    table = conditions.table
    twins = [index.parts for index in table.indexes if index.name.startswith("twin")]
    one, other = twins if len(twins) == 2 else (_path(draw, table), _path(draw, table))
    order = list(one[1:])
    if draw.chance(0.5) and other[0].lstrip("-") not in names_in(order):
        order.insert(draw.randint(0, len(order)), other[0])
    either = conditions.either_equal(list(names_in([one[0], other[0]])))
    if draw.chance(0.3):
        either = joined("|", [either, _term(draw, conditions)])
    return Query(table, (either,), _either_direction(draw, table, order))


def _along_similar_paths(draw: Draw, conditions: Conditions) -> Query:
    """Join searches of the paths that have one field. Each fixes the fields before it, and the order begins with it."""
    table = conditions.table
    paths = [table.key, *(index.parts for index in table.indexes if not index.where)]
    later = [field for path in paths for field in names_in(path[1:])]
    if not (shared := [field for field in later if later.count(field) > 1]):
        return _along_two_paths(draw, conditions)
    field, terms, fixed = draw.choice(shared), [], []
    for path in draw.some([path for path in paths if field in names_in(path[1:])], 2, 3):
        at = names_in(path).index(field)
        searches = [conditions.equal, conditions.equal, conditions.in_list]
        terms.append(joined("&", [draw.choice(searches)(name) for name in names_in(path[:at])]))
        order, fixed = list(path[at:]), [*fixed, *names_in(path[:at])]
    if draw.chance(0.4) and (other := draw.choice(fixed)) not in names_in(order):
        order.insert(draw.randint(0, len(order)), other)
    return Query(table, (joined("|", terms),), _either_direction(draw, table, order))


def ordered_union(draw: Draw, table: Table) -> Query:
    return draw.choice([_along_two_paths, _along_similar_paths])(draw, Conditions(draw, table))


def first_of_union(draw: Draw, table: Table) -> Query:
    """Take the lowest keys of a `|` over two paths, as a worker does that claims jobs."""
    return ordered_union(draw, table).but(order=(), limit=draw.randint(1, 3))


def merged_query(draw: Draw, table: Table, parts: Sequence[str]) -> Query:
    """Search several values of the first field of an index, and sort by the rest."""
    listed = Conditions(draw, table).in_list(names_in(parts)[0])
    return Query(table, (listed,), _either_direction(draw, table, parts[1:]))


def any_merged_query(draw: Draw, table: Table) -> Query:
    return merged_query(draw, table, _path(draw, table))


def search_of_tail(draw: Draw, table: Table, parts: Sequence[str]) -> Query:
    """Filter on the last field of an index and sort by the others. The filter can match several stored values."""
    conditions, fields = Conditions(draw, table), names_in(parts)
    search = conditions.equal if fields[-1] == "weight" else conditions.in_list
    given = conditions.on(fields[0]), search(fields[-1])
    order = _either_direction(draw, table, parts[:-1])
    # An index keeps 1 and 1.0 apart. Their ties are sorted by the whole key, in one direction; see the reference.
    if fields[-1] == "weight" and order[1:] not in (table.key, reversed_order(table.key)):
        order = order[:1]
    return Query(table, given, order)


def named_index(draw: Draw, conditions: Conditions) -> Query:
    table = conditions.table
    index = draw.choice(table.indexes)
    query = along_a_path(draw, conditions, index.parts)
    if index.is_new:
        return query
    return query.but(using=index, order=query.order or table.key)


def _order(draw: Draw, table: Table) -> tuple[str, ...]:
    if draw.chance(0.6):
        return _either_direction(draw, table, _path(draw, table))
    return draw.directed(draw.some(sortable(table), 1, 2))


def sortable(table: Table) -> tuple[str, ...]:
    return *SORTABLE, *flat_extras_of(table)


def _either_direction(draw: Draw, table: Table, parts: Sequence[str]) -> tuple[str, ...]:
    """Return the order of a path or its opposite. Some orders go on into the key, or differ in one direction."""
    parts = [part for part in parts if part.lstrip("-") in sortable(table)][: draw.choice([1, 3, 3])]
    if draw.chance(0.15):
        parts += [part for part in table.key if part.lstrip("-") not in names_in(parts)][: draw.randint(1, 3)]
    if draw.chance(0.15):
        parts[-1:] = reversed_order(parts[-1:])
    return tuple(parts) if draw.chance(0.5) else reversed_order(parts)


def reversed_order(parts: Sequence[str]) -> tuple[str, ...]:
    return tuple(part[1:] if part.startswith("-") else f"-{part}" for part in parts)


def _sliced(draw: Draw, query: Query) -> Query:
    return query.but(offset=draw.choice([0, 0, 0, 1, 4]), limit=draw.choice([None, 0, 1, 1, 2, 2, 3, 5, 12]))


# --- forms ------------------------------------------------------------------------------------------------------------


def draw_form(draw: Draw, table: Table) -> RowFunction:
    return draw.kind({draw_projection: 3, with_relatives: 1})(draw, table)


def draw_projection(draw: Draw, table: Table) -> RowFunction:
    fields = draw_fields(draw, table, fields_of(table))
    return draw.choice([RECORDS, RECORDS, only(fields), values(fields[0])])


def draw_fields(draw: Draw, table: Table, allowed: Sequence[str]) -> tuple[str, ...]:
    """Draw some fields, often such that an index has them all."""
    index = draw.choice(table.indexes)
    stored = [field for field in allowed if field in (*table.key_fields, *index.fields, *index.covering)]
    return draw.some(stored if stored and draw.chance(0.6) else allowed, 1, 3)


def only(fields: tuple[str, ...]) -> RowFunction:
    return RowFunction.of(f".only{fields}", lambda row: {field: row[field] for field in fields})


def values(field: str) -> RowFunction:
    return RowFunction.of(f".values({field!r})", lambda row: row[field])


def with_relatives(draw: Draw, table: Table) -> RowFunction:
    ways = [(_parent, one) for one in table.references]
    ways += [(_children, one) for one in draw.schema.references_to(table)]
    relatives = [make(draw, reference) for make, reference in draw.some(ways, 1, 2)]
    if not relatives:
        return RECORDS

    def bind(db):
        finders = [relative.bind(db) for relative in relatives]
        return lambda row: (row, *(find(row) for find in finders))

    return RowFunction("".join(relative.source for relative in relatives), bind)


def _form_of_relative(draw: Draw, table: Table, needed: tuple[str, ...]) -> RowFunction:
    if draw.chance(0.12):
        return with_relatives(draw, table)
    fields = tuple(dict.fromkeys(needed + draw_fields(draw, table, fields_of(table))))
    return draw.choice([RECORDS, only(fields)])


def _parent(draw: Draw, reference: Reference) -> RowFunction:
    table = draw.schema.tables[reference.parent]
    query = Query(table, form=_form_of_relative(draw, table, table.key_fields), lacks=PERMISSIONS)

    def bind(db):
        form = query.form.bind(db)
        return lambda row: (parent := db.parent(reference, row)) and form(parent)

    return RowFunction(f".with_related({query}, via={reference.fields})", bind)


def _children(draw: Draw, reference: Reference) -> RowFunction:
    parents, table = draw.schema.tables[reference.parent], draw.schema.tables[reference.child]
    form = _form_of_relative(draw, table, reference.fields)
    query = Query(table, Conditions(draw, table).some(0, 1), form=form, lacks=("allow_scan",))
    if draw.chance(0.4):
        query = query.but(order=_order(draw, table))
    if draw.chance(0.4):
        query = _sliced(draw, query)

    def bind(db):
        matching = query.matching(db)

        def children_of(parent):
            own = [row for row in matching if values_of(row, reference.fields) == parents.key_of(parent)]
            return query.answer(db, query.sliced(own))

        return children_of

    return RowFunction(f".with_children({query}, via={reference.fields})", bind)
