"""The calls of a seed, each with its meaning in plain Python.

In their source, `t` is the table, with or without its class, and `c` has its columns. `table` always has the class.
The other names come from `prelude`.
"""

import dataclasses
import json
import math
import operator
import re
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from fractions import Fraction
from typing import Any, NamedTuple

from tests.application.record_kinds import cells
from tests.application.record_kinds.conditions import (
    Condition,
    Path,
    comparison,
    draw_condition,
    draw_path,
    field_path,
    scalar_path,
)
from tests.application.record_kinds.fields import (
    DOUBLE,
    INT,
    STRING,
    Draw,
    Given,
    Type,
    list_of,
    literal,
    record_of,
    spelled,
    without_nanos,
)
from tests.application.record_kinds.reference import Inapplicable, Index, Model, Refused, Row, Rule, leaves

_WRAPPER_TEXT = re.compile(r'\{"value":"[^"]*"\}')
_WRONG_SHARE = 0.15
_HUGE = {"float": 1e39, "Duration": timedelta(days=4_000_000)}
_FORMATS = ("csv", "jsonl", "parquet")
_ARITHMETIC = {"+": operator.add, "-": operator.sub, "*": operator.mul, "/": operator.truediv, "%": operator.mod}


@dataclasses.dataclass(frozen=True)
class Step:
    source: str
    meaning: Callable[[Model], Any]
    """Returns the expected result, and changes the model. Raises Refused or Inapplicable."""
    result: Callable[[Type], Type] = lambda _: INT
    """Returns the type of the result for that of the rows, which has fewer fields after shrinking."""
    writes: bool = False
    needs_class: bool = False
    is_ordered: bool = True
    is_computed: bool = False
    """Whether the result must have plain values. Otherwise it may have what a message holds, such as a wrapper."""
    name: str = ""


class Query(NamedTuple):
    source: str
    matches: Callable[[Model], list[Row]]


def draw_steps(draw: Draw, rules: list[Rule], count: int) -> list[Step]:
    steps = _Steps(draw, rules)
    weights = {
        steps.put: 5,
        steps.put_many: 1,
        steps.insert: 1,
        steps.upsert: 1,
        steps.update: 9,
        steps.update_where: 3,
        steps.backfill: 0.7,
        steps.copy_field: 1.5,
        steps.delete: 0.5,
        steps.delete_where: 1.5,
        steps.get: 2,
        steps.find: 12,
        steps.find_by_keyword: 2,
        steps.find_by_subquery: 1.5,
        steps.project: 3,
        steps.order: 5,
        steps.read_index: 2,
        steps.aggregate: 4,
        steps.group: 4,
        steps.arrow: 1,
        steps.watch: 0.5,
        steps.load: 3,
        steps.export: 1.5,
        steps.query_command: 1,
        steps.write_command: 1,
    }
    makers = [steps.put] * 8 + [draw.weighted(weights) for _ in range(count)] + [steps.export, steps.check]
    return [dataclasses.replace(make(), name=make.__name__) for make in makers]


def _write(source: str, meaning: Callable[[Model], Any], result: Callable[[Type], Type] = lambda _: INT) -> Step:
    return Step(source, meaning, result, writes=True, needs_class=True)


def _one_row(row: Type) -> Type:
    return row


def _keys(row: Type) -> Type:
    return list_of(row.fields["id"])


def _converted(model: Model, record: Row) -> Row:
    return model.operand(model.row, {name: record[name] for name in model.row.fields})


def _rank(value: Any) -> tuple[bool, Any]:
    return value is not None, value


class _Steps:
    def __init__(self, draw: Draw, rules: list[Rule]) -> None:
        self._draw = draw
        self._indexes = [rule for rule in rules if isinstance(rule, Index)]
        self._fields = draw.row.fields
        self._names = [name for name in self._fields if name != "id"]
        self._scalars = [name for name, one in self._fields.items() if one.is_scalar]

    def _query(self, *, filtered: float = 0.6) -> Query:
        draw = self._draw
        conditions = [draw_condition(draw)] if draw.chance(filtered) else []
        # Few free conditions could search an index, and fewer would state the condition of a partial one.
        if conditions and draw.chance(0.3):
            index = draw.choice(self._indexes)
            conditions = [*filter(None, [index.where]), *([] if index.is_each else [self._search(index)])] or conditions

        def matches(model: Model) -> list[Row]:
            for one in conditions:
                one.validate(model)
            return [row for row in model.in_key_order() if all(one.holds(model, row) for one in conditions)]

        return Query(f"t.select({', '.join(one.source for one in conditions)}).allow_scan()", matches)

    def _search(self, index: Index) -> Condition:
        path, sign = index.parts[0], self._draw.choice(["==", "==", "!=", "<=", ">"])
        return comparison(path, sign, self._draw.operand(path.type, may_be_none=sign in ("==", "!=")))

    # --- whole rows ---------------------------------------------------------------------------------------------------

    def put(self, method: str = "put") -> Step:
        record = self._draw.record()

        def meaning(model: Model) -> Row:
            row, before = _converted(model, record), model.stored
            if method == "insert" and row["id"] in before:
                raise Refused("the key exists", "RowExists", "UniqueViolation", "CheckViolation", "misfit")
            model.write([row])
            return row

        return _write(f"t.{method}(db, {spelled(self._draw.row, record)})", meaning, _one_row)

    def insert(self) -> Step:
        return self.put("insert")

    def _records(self, count: int) -> list[Row]:
        return list({record["id"]: record for record in (self._draw.record() for _ in range(count))}.values())

    def put_many(self) -> Step:
        records = self._records(3)

        def meaning(model: Model) -> list[Row]:
            rows = [_converted(model, record) for record in records]
            model.write(rows)
            return rows

        return _write(f"t.put_many(db, {spelled(list_of(self._draw.row), records)})", meaning, list_of)

    def upsert(self) -> Step:
        record, name = self._draw.record(), self._draw.choice(self._names)

        def meaning(model: Model) -> None:
            row = _converted(model, record)
            old = model.stored.get(row["id"])
            before = model.stored
            try:
                model.write([row])
            except Refused:
                # The docs do not say whether a record must be fit for an insert that does not take place.
                if old is not None:
                    raise Inapplicable from None
                raise
            if old is not None:
                model.stored = before
                model.write([model.changed(old, {name: row[name]})])

        return _write(f"ignore(t.upsert(db, {spelled(self._draw.row, record)}, update=[{name!r}]))", meaning)

    def delete(self) -> Step:
        key = self._draw.key()
        return _write(f"t.delete(db, {key!r})", lambda model: model.delete([key]) == 1, lambda _: Type("bool"))

    def delete_where(self) -> Step:
        query = self._query(filtered=1)
        return _write(f"{query.source}.delete(db)", lambda model: model.delete(r["id"] for r in query.matches(model)))

    # --- updates ------------------------------------------------------------------------------------------------------

    def _changes(self) -> tuple[str, Callable[[Model, list[Row]], list[Row]]]:
        """Return keywords for an update, and a function that applies them to rows."""
        draw = self._draw
        names = draw.sample(self._names, draw.choice([1, 1, 2]))
        members = [name for name in self._names if self._fields[name].oneof]
        if members and draw.chance(0.1):
            names = members
        formulas = {name: found for name in names if draw.chance(0.4) and (found := self._formula(name))}
        constants = {name: self._constant(name) for name in names if name not in formulas}

        def apply(model: Model, rows: list[Row]) -> list[Row]:
            given = {name: one.value for name, one in constants.items()}
            try:
                model.changed({name: one.default for name, one in model.row.fields.items()}, given)
            except Refused:
                # The docs do not say whether a value is checked if there is no row to change.
                if not rows:
                    raise Inapplicable from None
                raise
            computed = [{name: one.value(model, row) for name, one in formulas.items()} for row in rows]
            new = [model.changed(row, given | values) for row, values in zip(rows, computed, strict=True)]
            model.write(new)
            return new

        return ", ".join(f"{name}={one.source}" for name, one in (constants | formulas).items()), apply

    def _constant(self, name: str) -> Given:
        type_ = self._fields[name]
        if self._draw.chance(0.04):
            return Given("None", None)
        if type_.family == "int" and self._draw.chance(0.1):
            number = self._draw.choice([-1, 2**31, 2**63, 2**64])
            return Given(repr(number), number)
        if type_.family in _HUGE and self._draw.chance(0.05):
            return Given(literal(_HUGE[type_.family]), _HUGE[type_.family])
        return self._draw.operand(type_, wrong=_WRONG_SHARE)

    def _formula(self, name: str) -> Given | None:
        """Draw a formula or a column for the field `name`. Its value is a function of the model and the row."""
        draw, type_ = self._draw, self._fields[name]
        own = field_path(draw, name)
        other = draw_path(draw, lambda one: one.family == type_.family and one.is_scalar) or own
        if draw.chance(0.25):
            copied = draw.choice([own, other, other])
            return Given(copied.source, lambda _, row: copied.read(row))
        spans = [timedelta(hours=1), timedelta(microseconds=-1)]
        choices: list[tuple[str, Any]] = {
            "int": [("+", 1), ("-", 2), ("*", 3), ("%", 2), ("/", 2), ("+", other), ("+", "a")],
            "float": [("+", 1), ("-", 0.1), ("*", 1.5), ("/", 3), ("/", 0), ("+", other)],
            "string": [("+", "!"), ("+", other), ("+", 1)],
            "bytes": [("+", b"\0"), ("+", other), ("+", "a")],
            "Timestamp": [("+", spans[0]), ("-", spans[1]), ("+", 1), ("-", other)],
            "Duration": [("+", spans[0]), ("-", spans[1]), ("*", 2), ("+", other), ("+", 1)],
        }.get(type_.family, [])
        if type_.name == "list":
            added = [draw.value(type_.item)]
            source = f"{own.source} + {spelled(type_, added)}"
            return Given(source, lambda _, row: own.read(row) + added)
        if not choices:
            return None
        sign, right = draw.choice(choices)

        def compute(_: Model, row: Row) -> Any:
            try:
                return _ARITHMETIC[sign](own.read(row), right.read(row) if isinstance(right, Path) else right)
            except (TypeError, ArithmeticError) as error:
                raise Refused(str(error)) from None

        return Given(f"{own.source} {sign} {right.source if isinstance(right, Path) else literal(right)}", compute)

    def update(self) -> Step:
        key, (keywords, apply) = self._draw.key(), self._changes()

        def meaning(model: Model) -> Row | None:
            return next(iter(apply(model, [model.stored[key]] if key in model.stored else [])), None)

        return _write(f"t.update(db, {key!r}, {keywords})", meaning, _one_row)

    def update_where(self) -> Step:
        query, (keywords, apply) = self._query(filtered=0.9), self._changes()
        source = f"{query.source}.returning().update(db, {keywords})"
        return dataclasses.replace(
            _write(source, lambda model: apply(model, query.matches(model)), list_of), is_ordered=False
        )

    def backfill(self) -> Step:
        """Change one row through a function. With several rows, a refusal could leave some of them changed."""
        key, name = self._draw.key(), self._draw.choice(self._names)
        given = self._constant(name)

        def meaning(model: Model) -> None:
            if key in model.stored:
                model.write([model.changed(model.stored[key], {name: given.value})])

        return _write(f"ignore(t.select(id={key!r}).backfill(db, lambda row: dict({name}={given.source})))", meaning)

    def copy_field(self) -> Step:
        """Update a row with what a read of another row has returned, such as a repeated field of a message."""
        key, other, name = self._draw.key(), self._draw.key(), self._draw.choice(self._names)

        def meaning(model: Model) -> Row:
            if not model.stored.keys() >= {key, other}:
                raise Inapplicable
            model.write([model.changed(model.stored[key], {name: model.stored[other][name]})])
            return model.stored[key]

        return _write(f"t.update(db, {key!r}, **t.get(db, {other!r}, fields=[{name!r}]))", meaning, _one_row)

    # --- reads --------------------------------------------------------------------------------------------------------

    def get(self) -> Step:
        key = self._draw.key()
        if self._draw.chance(0.5):
            return Step(f"t.get(db, {key!r})", lambda model: model.stored.get(key), _one_row)
        names = self._draw.sample(self._names, 2)

        def meaning(model: Model) -> Row | None:
            return {name: model.stored[key][name] for name in names} if key in model.stored else None

        return Step(f"t.get(db, {key!r}, fields={names})", meaning, lambda _: self._some_fields(names))

    def _some_fields(self, names: list[str]) -> Type:
        return record_of(**{name: self._fields[name] for name in names})

    def find(self) -> Step:
        query = self._query(filtered=1)
        if self._draw.chance(0.2):
            return Step(f"{query.source}.count(db)", lambda model: len(query.matches(model)))
        if self._draw.chance(0.3):
            return Step(f"{query.source}.all(db)", query.matches, list_of, is_ordered=False)
        source = f"{query.source}.values('id').all(db)"
        return Step(source, lambda model: [row["id"] for row in query.matches(model)], _keys, is_ordered=False)

    def find_by_keyword(self) -> Step:
        name = self._draw.choice(self._names)
        given = self._draw.operand(self._fields[name], wrong=_WRONG_SHARE)
        condition = comparison(field_path(self._draw, name), "==", given)

        def meaning(model: Model) -> list[Any]:
            condition.validate(model)
            return [key for key, row in model.stored.items() if condition.holds(model, row)]

        source = f"t.select({name}={given.source}).allow_scan().values('id').all(db)"
        return Step(source, meaning, _keys, is_ordered=False)

    def find_by_subquery(self) -> Step:
        inner, name = self._query(), self._draw.choice(self._scalars)
        family = self._fields[name].family
        other = self._draw.choice([one for one in self._scalars if self._fields[one].family == family])

        def meaning(model: Model) -> list[Any]:
            values = {model.operand(self._fields[name], row[other]) for row in inner.matches(model)} - {None}
            return [key for key, row in model.stored.items() if row[name] in values]

        source = f"t.select(c.{name}.in_({inner.source}.values({other!r}))).allow_scan().values('id').all(db)"
        return Step(source, meaning, _keys, is_ordered=False)

    def project(self) -> Step:
        query, names = self._query(), self._draw.sample(self._names, self._draw.choice([1, 2]))
        return Step(
            f"{query.source}.only({', '.join(map(repr, names))}).all(db)",
            lambda model: [{name: row[name] for name in names} for row in query.matches(model)],
            lambda _: list_of(self._some_fields(names)),
            is_ordered=False,
        )

    def order(self) -> Step:
        draw, query = self._draw, self._query(filtered=0.4)
        index = draw.choice(self._indexes)
        paths = [field_path(draw, draw.choice(self._scalars)) for _ in range(draw.choice([1, 1, 2]))]
        if not index.is_each and draw.chance(0.3):
            paths = list(index.parts)
        order = [(path, draw.chance(0.4)) for path in {path.source: path for path in paths}.values()]
        spelled_order = ", ".join(f"Desc({path.source})" if is_desc else path.source for path, is_desc in order)
        source = f"{query.source}.order_by({spelled_order}).allow_sort().values('id')"
        size, offset = draw.randint(1, 3), draw.choice([0, 0, 1])
        is_paged = draw.chance(0.5)

        def meaning(model: Model) -> list[Any]:
            rows = query.matches(model)
            for path in paths:
                path.validate(model)
                # Only an index lets a query sort by a nested or computed value.
                if not path.is_field and (index not in model.rules or model.has_limit("nested fields")):
                    raise Inapplicable
            for path, is_desc in reversed(order):
                rows.sort(key=lambda row, path=path: _rank(path.read(row)), reverse=is_desc)
            return [row["id"] for row in rows[offset : None if is_paged else offset + 2 * size]]

        if is_paged:
            return Step(f"every_page(db, {source}.offset({offset}).limit({size}))", meaning, _keys)
        return Step(f"{source}.offset({offset}).limit({2 * size}).all(db)", meaning, _keys)

    def read_index(self) -> Step:
        index = self._draw.choice(self._indexes)

        def meaning(model: Model) -> list[Row]:
            if index not in model.rules:
                raise Inapplicable
            return [row for row in model.stored.values() if index.entries(model, row)]

        return Step(f"t.select().using({index.name!r}).allow_scan().all(db)", meaning, list_of, is_ordered=False)

    def check(self) -> Step:
        return Step("is_sound(db, t)", lambda _: True, lambda _: Type("bool"), needs_class=True)

    # --- totals -------------------------------------------------------------------------------------------------------

    def _total(self) -> tuple[str, Type, Callable[[Model, list[Row]], Any]]:
        """Return the source of an aggregate, the type of its result, and a function that computes it."""
        draw = self._draw
        function = draw.choice(["Count", "Sum", "Sum", "Avg", "Min", "Max"])
        is_sum = function in ("Sum", "Avg")
        summable = ("int", "float", "bool", "Duration")
        path = scalar_path(draw)
        if is_sum and not draw.chance(0.05):
            path = draw_path(draw, lambda one: one.family in summable) or path
        if is_sum and path.type.name == "enum":
            function, is_sum = "Max", False
        if is_sum and path.type.family in ("int", "float", "Duration") and draw.chance(0.25):
            path = path.then(" * 2", path.type, lambda value: value * 2)

        def compute(model: Model, rows: list[Row]) -> Any:
            path.validate(model)
            if is_sum and path.type.family not in summable:
                path.skip_if_untyped(model)
                raise Refused("these values have no sum")
            values = [without_nanos(value) for row in rows if (value := path.read(row)) is not None]
            if function == "Count":
                return len(values)
            if not values:
                return None
            if not is_sum:
                return min(values) if function == "Min" else max(values)
            return _sum(values, len(values) if function == "Avg" else None)

        type_ = path.type if function != "Count" and (path.type.is_time or not is_sum) else DOUBLE
        return f"{function}({path.source})", type_, compute

    def aggregate(self) -> Step:
        query, (total, type_, compute) = self._query(filtered=0.4), self._total()

        def meaning(model: Model) -> Row:
            rows = query.matches(model)
            return {"n": len(rows), "total": compute(model, rows)}

        source = f"{query.source}.aggregate(db, n=Count(), total={total})"
        return Step(source, meaning, lambda _: record_of(n=INT, total=type_), is_computed=True)

    def group(self) -> Step:
        draw, query = self._draw, self._query(filtered=0.3)
        way = draw.choice(["group_by", "count_by", "count_by", "distinct"])
        if way == "count_by":
            return self._count_by(query)
        name = draw.choice(self._scalars)
        type_ = self._fields[name]

        def groups(model: Model) -> dict[Any, list[Row]]:
            rows = query.matches(model)
            values = sorted({without_nanos(row[name]) for row in rows}, key=_rank)
            return {value: [row for row in rows if row[name] == value] for value in values}

        if way == "distinct":
            source = f"{query.source}.values({name!r}).distinct().all(db)"
            return Step(source, lambda model: list(groups(model)), lambda _: list_of(type_), is_computed=True)
        total, total_type, compute = self._total()

        def meaning(model: Model) -> list[Row]:
            found = groups(model)
            compute(model, [])
            return [{name: value, "total": compute(model, rows)} for value, rows in found.items()]

        source = f"{query.source}.group_by({name!r}).aggregate(db, total={total})"
        return Step(source, meaning, lambda _: list_of(record_of(**{name: type_}, total=total_type)), is_computed=True)

    def _count_by(self, query: Query) -> Step:
        lists = [name for name, one in self._fields.items() if one.name == "list" and one.item.is_scalar]
        path = field_path(self._draw, self._draw.choice(self._scalars + lists))
        is_list = path.type.name == "list"

        def meaning(model: Model) -> dict[Any, int]:
            values = [set(path.read(row)) if is_list else [path.read(row)] for row in query.matches(model)]
            return dict(Counter(without_nanos(value) for of_row in values for value in of_row))

        result = Type("map", key=path.type.item if is_list else path.type, item=INT)
        return Step(f"{query.source}.count_by(db, {path.source})", meaning, lambda _: result, is_computed=True)

    # --- watches ------------------------------------------------------------------------------------------------------

    def watch(self) -> Step:
        write = self._draw.choice([self.put, self.update, self.delete])()
        watcher = self._draw.choice(["table", "reflected(db)"])

        def meaning(model: Model) -> list[Row]:
            before = model.stored
            write.meaning(model)
            written = [key for key in before | model.stored if before.get(key) is not model.stored.get(key)]
            return [{"key": key, "old": before.get(key), "new": model.stored.get(key)} for key in written]

        source = f"watched(db, {watcher}, lambda: {write.source})"
        return _write(source, meaning, lambda row: list_of(record_of(key=row.fields["id"], old=row, new=row)))

    # --- files --------------------------------------------------------------------------------------------------------

    def arrow(self) -> Step:
        query = self._query(filtered=0.3)

        def meaning(model: Model) -> list[Row]:
            rows = query.matches(model)
            _refuse_arrow_misfits(model, rows)
            return rows

        return Step(f"arrow_rows(db, t, {query.source})", meaning, list_of, is_ordered=False)

    def export(self) -> Step:
        """Export the table, delete its rows, and load the file."""
        draw = self._draw
        format_, has_class = draw.choice(_FORMATS), draw.chance(0.5)

        def meaning(model: Model) -> int:
            if format_ == "parquet":
                model.variant = model.variant if has_class else model.variant.reflected
                _refuse_arrow_misfits(model, list(model.stored.values()), is_export=True)
                for row in model.stored.values():
                    _refuse_ambiguous_cells(model, row)
            return len(model.stored)

        if draw.chance(0.25):
            return _write(f"reloaded_by_commands(db, table, {format_!r}, with_class={has_class})", meaning)
        return _write(f"reloaded(db, table, {'table' if has_class else 'reflected(db)'}, {format_!r})", meaning)

    def load(self) -> Step:
        draw = self._draw
        format_ = draw.choice([*_FORMATS, "csv", "dicts"])
        # Which of two rows a unique index refuses depends on the load's transactions.
        count = 1 if any(index.is_unique for index in self._indexes) else 3
        records = [_to_microseconds(draw.row, record) for record in self._records(count)]
        wrong = self._wrong_cells(records[0]) if format_ != "parquet" and draw.chance(0.35) else {}
        bad = [one.value for one in wrong.values() if isinstance(one, _Bad)]
        convertible = {"jsonl": [True], "dicts": [True, *cells.WRONG_CELLS["bytes"]]}.get(format_, [])
        is_convertible = any(one is other for one in bad for other in convertible)

        def meaning(model: Model) -> int:
            if is_convertible and model.has_limit("validation in loads"):
                raise Inapplicable
            written = 0
            for record in records:
                if record is records[0] and any(isinstance(one, _Bad) for one in wrong.values()):
                    continue
                try:
                    empty = {name: one.default for name, one in model.row.fields.items()}
                    values = {name: record[name] for name in empty} | (wrong if record is records[0] else {})
                    if format_ in ("csv", "parquet"):
                        _refuse_ambiguous_cells(model, values)
                    model.write([model.changed(empty, values)])
                    written += 1
                except Refused:
                    pass
            return written

        if format_ == "parquet":
            return self._load_parquet(records, meaning)
        if format_ == "dicts":
            lines = [record | _unmarked(wrong) if record is records[0] else record for record in records]
            dicts = [_without_null_unions(draw.row, line) for line in lines]
            return _write(f"loaded(db, table, {literal(dicts)})", meaning)
        text = self._file_text(format_, records, wrong)
        call = "loaded_by_command" if draw.chance(0.15) else "loaded"
        return _write(f"{call}(db, table, text_file({format_!r}, {text!r}))", meaning)

    def _wrong_cells(self, record: Row) -> Row:
        """Return a bad cell for `record`, or values for both members of a oneof."""
        draw = self._draw
        members = [name for name in self._names if self._fields[name].oneof]
        if members and draw.chance(0.3):
            values = {name: draw.value(self._fields[name], may_be_none=False) for name in members}
            return {name: _to_microseconds(self._fields[name], value) for name, value in values.items()}
        name = draw.choice(self._names)
        choices = cells.WRONG_CELLS.get(self._fields[name].family)
        return {name: _Bad(draw.choice(choices))} if choices else {}

    def _file_text(self, format_: str, records: list[Row], wrong: Row) -> str:
        by_name = self._draw.chance(0.5)

        def written(name: str, value: Any) -> Any:
            if isinstance(value, _Bad):
                return cells.text_of(value.value) if format_ == "csv" else value.value
            if format_ == "csv" and value is not None:
                return cells.cell(self._fields[name], value, by_name=by_name)
            return cells.json_value(self._fields[name], value)

        lines = [{name: written(name, one) for name, one in row.items()} for row in [records[0] | wrong, *records[1:]]]
        if format_ == "csv":
            return cells.csv_text(self._draw.row, lines)
        objects = [
            {name: one for name, one in line.items() if cells.is_written(self._fields[name], one)} for line in lines
        ]
        return "".join(json.dumps(one) + "\n" for one in objects)

    def _load_parquet(self, records: list[Row], meaning: Callable[[Model], int]) -> Step:
        """Load a file that Arrow has written, with a typed column for each scalar and JSON in the other ones."""
        columns = {}
        for name, type_ in self._fields.items():
            values = [record[name] for record in records]
            if type_.is_scalar or (type_.name == "list" and type_.item.is_scalar):
                columns[name] = (_arrow_type(type_), values)
            else:
                texts = [None if value is None else cells.cell(type_, value) for value in values]
                columns[name + ":json" * (type_.name == "union")] = ("string", texts)
        return _write(f"loaded(db, table, parquet_file({literal(columns)}))", meaning)

    # --- commands -----------------------------------------------------------------------------------------------------

    def _word(self, name: str) -> tuple[Given, str]:
        """Draw a value of a scalar field, and return it with its text. An empty word would mean None."""
        # A leading "=" would join the operator of a condition.
        type_ = self._fields[name]
        if type_.family in cells.WRONG_CELLS and self._draw.chance(_WRONG_SHARE):
            return Given("", []), "abc?"
        while (value := without_nanos(self._draw.value(type_, may_be_none=False))) in ("", b"", "=1"):
            pass
        return Given("", value), cells.cell(type_, value)

    def query_command(self) -> Step:
        draw = self._draw
        name = draw.choice(self._scalars)
        sign, (given, text) = draw.choice(["==", "==", "<", ">="]), self._word(name)
        condition = comparison(field_path(draw, name), sign, given)
        has_class = draw.chance(0.5)

        def meaning(model: Model) -> list[str]:
            condition.validate(model)
            _refuse_ambiguous_cells(model, {name: given.value})
            return [str(key) for key, row in model.stored.items() if condition.holds(model, row)]

        source = f"queried_by_command(db, table, {name + sign + text!r}, with_class={has_class})"
        return Step(source, meaning, lambda _: list_of(STRING), needs_class=True, is_ordered=False)

    def write_command(self) -> Step:
        draw, key = self._draw, self._draw.key()
        scalars = [name for name in self._names if self._fields[name].is_scalar]
        if scalars and draw.chance(0.5):
            name = draw.choice(scalars)
            given, text = self._word(name)

            def update(model: Model) -> None:
                if key not in model.stored:
                    raise Refused("there is no such row")
                _refuse_ambiguous_cells(model, {name: given.value})
                model.write([model.changed(model.stored[key], {name: given.value})])

            return _write(f"ignore(command(db, table, 'update', {str(key)!r}, {f'--set={name}={text}'!r}))", update)

        def copy(model: Model) -> None:
            if key not in model.stored:
                raise Refused("there is no such row")

        return _write(f"copied_by_commands(db, table, {key!r}, with_class={draw.chance(0.5)})", copy)


class _Bad(NamedTuple):
    """A cell that fits no variant."""

    value: Any


def _unmarked(values: Row) -> Row:
    return {name: one.value if isinstance(one, _Bad) else one for name, one in values.items()}


def _with_members(type_: Type, value: Any, convert: Callable[[Type, Any], Any]) -> Any:
    """Return `value` with `convert` applied to each part, the innermost first. A value of another class stays."""
    if type_.name == "record" and isinstance(value, dict):
        value = {name: _with_members(type_.fields[name], one, convert) for name, one in value.items()}
    elif type_.name == "map" and isinstance(value, dict):
        value = {key: _with_members(type_.item, one, convert) for key, one in value.items()}
    elif type_.name == "list" and isinstance(value, list):
        value = [_with_members(type_.item, one, convert) for one in value]
    return convert(type_, value)


def _to_microseconds(type_: Type, value: Any) -> Any:
    return _with_members(type_, value, lambda _, one: without_nanos(one))


def _without_null_unions(type_: Type, value: Any) -> Any:
    def convert(part: Type, one: Any) -> Any:
        if part.name != "record" or not isinstance(one, dict):
            return one
        return {name: member for name, member in one.items() if cells.is_written(part.fields[name], member)}

    return _with_members(type_, value, convert)


def _refuse_ambiguous_cells(model: Model, values: Row) -> None:
    for name, value in values.items():
        if model.row.fields[name].is_wrapped and isinstance(value, str) and _WRAPPER_TEXT.fullmatch(value):
            model.refuse_by_limit("wrappers in cells")


def _sum(values: list[Any], divisor: int | None) -> Any:
    if isinstance(values[0], timedelta):
        return sum(values, timedelta(0)) / (divisor or 1)
    if math.inf in values:
        return math.inf
    exact = sum(map(Fraction, values))
    return float(exact / (divisor or 1)) if divisor or isinstance(values[0], float) else int(exact)


def _arrow_type(type_: Type) -> str:
    if type_.name == "list":
        return f"list {_arrow_type(type_.item)}"
    if type_.name in ("uint64", "fixed64"):
        return "uint64"
    names = {"int": "int64", "enum": "int64", "float": "double", "bytes": "binary", "Duration": "duration[us]"}
    return names.get(type_.family, type_.name)


def _is_json_in_arrow(model: Model, type_: Type) -> bool:
    names = {part.name for part in type_.parts()}
    is_untyped = "record" in names and model.has_limit("nested fields")
    return is_untyped or not names.isdisjoint(("Struct", "union"))


def _refuse_arrow_misfits(model: Model, rows: list[Row], *, is_export: bool = False) -> None:
    typed = {name: one for name, one in model.row.fields.items() if not _is_json_in_arrow(model, one)}
    for type_, value in leaves(list_of(record_of(**typed)), rows):
        if getattr(value, "nanos", 0) and not (is_export and model.has_limit("times in Parquet")):
            model.refuse_by_limit("nanoseconds")
        if type_.family == "int" and not -(2**63) <= value < 2**63:
            model.refuse_by_limit("large integers in Arrow")
