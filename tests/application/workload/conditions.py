"""Draws conditions. Most are on indexed fields, so that a query has several paths."""

import dataclasses
import operator
import re

from tests.application.truth.query import PERMISSIONS, Query, RowFunction
from tests.application.truth.schema import INDEX_CONDITIONS, Index, Table, names_in, value_of, values_of
from tests.application.truth.stated import COMPARISONS, SIGNS, Field, Leaf, Stated
from tests.application.workload.draw import SCALARS, SORTABLE, Draw, flat_extras_of
from tests.application.workload.stated import TEXTS, part_of_text, resembling

_MAX_DEPTH = 3
_TEXT_SEARCHES = {
    "startswith": lambda text, part: text.startswith(part),
    "endswith": lambda text, part: text.endswith(part),
    "contains": operator.contains,
    "istartswith": lambda text, part: text.casefold().startswith(part.casefold()),
    "icontains": lambda text, part: part.casefold() in text.casefold(),
}
_INTS = ("id", "parent", "owner", "size", "tenant")


def _spelled(field: str, value: object) -> str:
    """Return the source of a constant. Programs also compare floats with the members of an `IntEnum`."""
    return "Bound.TWO" if field == "score" and value == 2 else repr(value)


@dataclasses.dataclass(frozen=True)
class Conditions:
    """Draws the conditions for one place in a query."""

    draw: Draw
    table: Table
    depth: int = 0
    is_negated: bool = False
    with_subqueries: bool = True

    def some(self, least: int, most: int) -> tuple[RowFunction, ...]:
        return tuple(self.one() for _ in range(self.draw.randint(least, most)))

    def one(self) -> RowFunction:
        kinds = {self.on_any_field: 10, self.several_tags: 0.7, self.two_fields: 0.5, self.of_any_index: 2}
        if self.depth < _MAX_DEPTH:
            kinds |= {self.either: 2, self.both: 0.5, self.negation: 1, self.ranges_of_one_field: 1}
        if self.depth < _MAX_DEPTH and self.with_subqueries:
            kinds |= {self.has: 3, self.has_not: 1, self.in_subquery: 1.5}
        return self.draw.kind(kinds)()

    def _inner(self, **changes: object) -> Conditions:
        return dataclasses.replace(self, depth=self.depth + 1, **changes)

    def _field(self) -> str:
        if self.table.extra_fields and self.draw.chance(0.2):
            return self.draw.choice(list(self.table.extra_fields))
        if self.draw.chance(0.25):
            return self.draw.choice([*SORTABLE, "weight", "tags", "note", "meta['level']"])
        paths = [self.table.key, *(index.parts for index in self.table.indexes)]
        return self.draw.skewed(names_in(self.draw.choice(paths)))

    # --- one field ----------------------------------------------------------------------------------------------------

    def on_any_field(self) -> RowFunction:
        return self.on(self._field())

    def on(self, field: str) -> RowFunction:
        if field == "tags":
            return self.draw.kind({self.equal: 3, self.element_prefix: 1, self.element_range: 1})(field)
        kinds = {self.equal: 4, self.unequal: 1, self.in_list: 2, self.comparison: 3, self.between: 1}
        if field in TEXTS:
            kinds |= {self.prefix: 2, self.text_search: 1}
        return self.draw.kind(kinds)(field)

    def _test(self, field: str, source: str, test) -> RowFunction:
        return RowFunction.of(f"{self.table.name}.c.{field}{source}", lambda row: test(value_of(row, field)))

    def equal(self, field: str) -> RowFunction:
        if field == "tags":
            tag = self.draw.value(self.table, "tag")
            return self._test(field, f".contains({tag!r})", lambda tags: tag in tags)
        given = self.draw.value(self.table, field)
        condition = self._test(field, f" == {_spelled(field, given)}", lambda value: value == given)
        return RowFunction(condition.source, condition.bind, f"{field}={given!r}" if field.isidentifier() else "")

    def unequal(self, field: str) -> RowFunction:
        given = self.draw.value(self.table, field)
        return self._test(field, f" != {given!r}", lambda value: value != given)

    def in_list(self, field: str) -> RowFunction:
        if field == "tags":
            return joined("|", [self.equal(field), self.equal(field)])
        given = [self.draw.value(self.table, field) for _ in range(self.draw.choice([0, 1, 2, 2, 3, 3, 6, 12]))]
        return self._test(field, f".in_({given})", lambda value: any(value == one for one in given))

    def comparison(self, field: str) -> RowFunction:
        sign, compare = self.draw.choice(list(COMPARISONS.items()))
        given = self.draw.present(self.table, field)
        source = f" {sign} {_spelled(field, given)}"
        return self._test(field, source, lambda value: value is not None and compare(value, given))

    def between(self, field: str) -> RowFunction:
        low, high = sorted((self.draw.present(self.table, field) for _ in range(2)), reverse=self.draw.chance(0.1))
        return self._test(field, f".between{low, high}", lambda value: value is not None and low <= value <= high)

    def prefix(self, field: str) -> RowFunction:
        return self.text_search(field, "startswith")

    def element_prefix(self, field: str) -> RowFunction:
        text = self.draw.value(self.table, "tag")[: self.draw.randint(0, 3)]
        return self._test(field, f".contains_prefix({text!r})", lambda tags: any(tag.startswith(text) for tag in tags))

    def element_range(self, field: str) -> RowFunction:
        low, high = sorted(self.draw.value(self.table, "tag") for _ in range(2))
        low, high = self.draw.choice([(low, high), (low, high), (low, None), (None, high)])

        def is_within(tag):
            return (low is None or low <= tag) and (high is None or tag < high)

        return self._test(field, f".contains_range{low, high}", lambda tags: any(map(is_within, tags)))

    def text_search(self, field: str, method: str = "") -> RowFunction:
        whole = self.draw.present(self.table, field)
        # Bytes have no case.
        method = method or self.draw.choice([one for one in _TEXT_SEARCHES if isinstance(whole, str) or one[0] != "i"])
        part, search = part_of_text(self.draw, whole, method), _TEXT_SEARCHES[method]
        return self._test(field, f".{method}({part!r})", lambda text: text is not None and search(text, part))

    # --- combinations -------------------------------------------------------------------------------------------------

    def two_fields(self) -> RowFunction:
        left, right = self.draw.some([*_INTS, "price", "tags.length()"], 2, 2)
        leaf = Leaf(left, self.draw.choice(list(SIGNS)), Field(right))
        return RowFunction.of(str(leaf), leaf)

    def of_index(self, index: Index) -> RowFunction:
        """Return the condition of a partial index, or one on the same field, which may or may not imply it."""
        stated = INDEX_CONDITIONS[index.where]
        if isinstance(stated, Stated):
            stated = resembling(self.draw, self.table, stated) if self.draw.chance(0.75) else stated
            return RowFunction.of(str(stated), stated.selects)
        if self.draw.chance(0.3):
            return self.on(self.draw.choice(re.findall(r"c\.(\w+(?:\.lower\(\))?)", index.where)))
        return RowFunction.of(index.where, stated)

    def of_any_index(self) -> RowFunction:
        if partial := [index for index in self.table.indexes if index.where]:
            return self.of_index(self.draw.choice(partial))
        return self.on_any_field()

    def several_tags(self) -> RowFunction:
        return joined(self.draw.choice("&&|"), [self.equal("tags") for _ in range(self.draw.randint(2, 3))])

    def ranges_of_one_field(self) -> RowFunction:
        field = self._field()
        return joined(self.draw.choice("&||"), [self.on(field) for _ in range(self.draw.randint(2, 3))])

    def either(self) -> RowFunction:
        return joined("|", self._inner().some(2, 3))

    def either_equal(self, fields: list[str]) -> RowFunction:
        return joined("|", list(map(self.equal, fields)))

    def both(self) -> RowFunction:
        return joined("&", self._inner().some(2, 2))

    def negation(self) -> RowFunction:
        inner = self._inner(is_negated=not self.is_negated)
        return _negated(self.draw.choice([inner.one, inner.one, inner.either, inner.both])())

    def guarded_property(self) -> RowFunction:
        """Return a condition that raises unless it is evaluated from left to right."""
        guard = self._test("size", " > 0", lambda size: size is not None and size > 0)
        return joined("&", [guard, self._test("share", " < 7", lambda share: share < 7)])

    def function(self) -> RowFunction:
        if self.draw.chance(0.4):
            size = self.draw.value(self.table, "size")
            return RowFunction.of(f"lambda row: row.size != {size}", lambda row: row["size"] != size)
        divisor = self.draw.randint(2, 4)
        return RowFunction.of(f"lambda row: row.id % {divisor} > 0", lambda row: row["id"] % divisor > 0)

    # --- other tables -------------------------------------------------------------------------------------------------

    def has(self) -> RowFunction:
        ways = [(one, True) for one in self.table.references]
        ways += [(one, False) for one in self.draw.schema.references_to(self.table)]
        if not ways:
            return self.on_any_field()
        reference, is_parent = self.draw.choice(ways)
        other = self.draw.schema.tables[reference.parent if is_parent else reference.child]
        query = Query(other, self._inner(table=other).some(0, 2), lacks=PERMISSIONS)
        # Beyond that many levels a subquery is read whole, which needs the permission.
        if "model.queries._MAX_PROBED_LEVELS" in self.draw.limits or self.draw.chance(0.3):
            query = query.but(lacks=("allow_sort",))
        own, theirs = (reference.fields, other.key_fields) if is_parent else (self.table.key_fields, reference.fields)

        def bind(db):
            found = {values_of(row, theirs) for row in query.rows(db)}
            return lambda row: values_of(row, own) in found

        return RowFunction(f"Has({query}, via={reference.fields}, is_parent={is_parent})", bind)

    def has_not(self) -> RowFunction:
        return _negated(dataclasses.replace(self, is_negated=not self.is_negated).has())

    def in_subquery(self) -> RowFunction:
        draw, other = self.draw, self.draw.table()
        field = draw.choice([name for name in SCALARS if name != "score"])
        returned = draw.choice(_INTS) if field in _INTS else field
        if flat_extras_of(other) and other.extra_fields == self.table.extra_fields and draw.chance(0.2):
            field = returned = draw.choice(flat_extras_of(other))
        if field == "code" and draw.chance(0.5):
            field = "code.casefold()"
        inner = self._inner(table=other)
        query = Query(other, (*inner.some(0, 2), *([inner.function()] if draw.chance(0.1) else [])))
        distinct = ""
        if draw.chance(0.2):
            offset, limit = draw.choice([(0, draw.randint(0, 6)), (draw.randint(1, 3), draw.choice([None, 2]))])
            query = query.but(order=draw.directed(draw.some(SORTABLE, 0, 1)), offset=offset, limit=limit)
        elif draw.chance(0.1):
            distinct = ".distinct()"

        def bind(db):
            found = {row[returned] for row in query.rows(db)}
            # A None in the result never adds a row to the outermost query.
            if not self.is_negated:
                found.discard(None)
            return lambda row: value_of(row, field) in found

        return RowFunction(f"{self.table.name}.c.{field}.in_({query}.values({returned!r}){distinct})", bind)


def joined(sign: str, parts) -> RowFunction:
    combine = all if sign == "&" else any

    def bind(db):
        tests = [part.bind(db) for part in parts]
        return lambda row: combine(test(row) for test in tests)

    return RowFunction(f" {sign} ".join(f"({part.source})" for part in parts), bind)


def _negated(part: RowFunction) -> RowFunction:
    def bind(db):
        test = part.bind(db)
        return lambda row: not test(row)

    return RowFunction(f"~({part.source})", bind)
