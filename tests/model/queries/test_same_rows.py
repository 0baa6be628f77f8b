"""Every way to read gives the rows that Python finds in a list, for generated classes, tables, writes and conditions.

Each generated condition is a pair: a function that makes the expression, and a plain Python test of a record.
"""

import contextlib
import dataclasses
import enum
import operator
import typing

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.model import Desc, Index, Table, UniqueViolation
from tests.model.select.chains import all_pages
from tests.support.rivals import as_rival

# --- classes ---


class Colour(enum.Enum):
    RED = "r"
    BLUE = "b"
    GREEN = "g"


class Computed:
    @property
    def cost(self) -> int | float:  # an int for some rows and a float for others
        return self.id % 3 * (self.price if self.id % 2 else 1)


FIELDS = {
    "id": int,
    "age": int | None,
    "name": str | None,
    "price": float,
    "total": int | float,
    "colour": Colour,
    "sizes": list[float],
    "note": str,
}


def fill_note(record):
    record.note = record.note or f"n{record.id % 2}"
    return record


def make_class(kind, has_hook):
    """Return a class. With a hook it fills in `note`, which the same class without one has stored as empty."""
    if kind == "dataclass":
        hooks = {"__post_init__": fill_note} if has_hook else {}
        return dataclasses.make_dataclass("Row", FIELDS.items(), bases=(Computed,), namespace=hooks)
    if kind == "struct":
        hooks = {"__post_init__": fill_note} if has_hook else {}
        return msgspec.defstruct("Row", FIELDS.items(), namespace={"cost": Computed.cost, **hooks})
    config = pydantic.ConfigDict(use_enum_values=kind == "model with enum values")
    base = type("Base", (Computed, pydantic.BaseModel), {"model_config": config})
    if has_hook and kind == "model":
        note = pydantic.AfterValidator(lambda note, info: note or f"n{info.data['id'] % 2}")
        return pydantic.create_model("Row", __base__=base, **FIELDS | {"note": typing.Annotated[str, note]})
    hooks = {"fill": pydantic.model_validator(mode="after")(fill_note)} if has_hook else {}
    return pydantic.create_model("Row", __base__=base, __validators__=hooks, **FIELDS)


KINDS = ["dataclass", "struct", "model", "model with enum values"]
CLASSES = {(kind, has_hook): make_class(kind, has_hook) for kind in KINDS for has_hook in (False, True)}

# --- declarations and writes ---

INDEXES = [
    Index("age"),
    Index(Desc("age"), "name", covering=["note", "colour"]),
    Index("name", unique=True),
    Index(Desc("name"), Desc("price")),
    Index("price", covering=["age"]),
    Index("colour", "age"),
    Index("total"),
    Index(Desc("total"), "age"),
    Index("sizes", each="sizes", unique=True),
    Index("colour", Desc("sizes"), each="sizes"),
]
TEXT_INDEXES = [Index("age"), Index("name", unique=True), Index("colour", "age")]


@st.composite
def declarations(draw):
    if draw(st.integers(0, 5)) == 0:
        return {"key": "id", "keys": "text", "index": draw(st.lists(st.sampled_from(TEXT_INDEXES), unique=True))}
    index = draw(st.lists(st.sampled_from(INDEXES), unique=True, min_size=2, max_size=6))
    may_group = not any("note" in one.covering for one in index)
    return {
        "key": draw(st.sampled_from(["id", Desc("id")])),
        "index": index,
        "shards": draw(st.sampled_from([0, 0, 2])),
        "groups": {"large": ["note"]} if may_group and draw(st.booleans()) else None,
        "codec": draw(st.sampled_from(["json", "msgpack"])),
    }


NAMES = st.sampled_from(["", "a", "ab", "a\0", "b", "é"])
NUMBERS = st.sampled_from([-1, 0, 0.5, 1, 1.0, 2, 2.5, 5])
IDS = st.integers(0, 11)
VALUES = {
    "age": st.none() | st.integers(0, 3),
    "name": st.none() | NAMES,
    "price": NUMBERS.map(float),
    "total": NUMBERS,
    "colour": st.sampled_from(Colour),
    "sizes": st.lists(NUMBERS.map(float), max_size=2),
    "note": st.sampled_from(["", "", "x"]),
}
ROWS = st.fixed_dictionaries({"id": IDS, **VALUES})
CHANGES = st.one_of([st.fixed_dictionaries({name: VALUES[name]}) for name in ("age", "price", "colour", "note")])
WRITES = st.lists(st.tuples(IDS, st.none() | CHANGES | ROWS), max_size=4)

# --- conditions ---

OPERANDS = {
    "id": IDS,
    "age": st.integers(-1, 4),
    "name": NAMES,
    "price": NUMBERS,
    "total": NUMBERS,
    "cost": NUMBERS,
    "colour": st.sampled_from([*Colour, "r", "b"]),
    "note": st.sampled_from(["", "n0", "n1", "x"]),
}


def plain(value):
    return value.value if isinstance(value, Colour) else value


@dataclasses.dataclass
class Wanted:
    text: str
    make: typing.Callable = dataclasses.field(repr=False)
    test: typing.Callable = dataclasses.field(repr=False)


def compared(field, compare, value):
    def test(row):
        held = plain(getattr(row, field))
        return (held is not None or compare in (operator.eq, operator.ne)) and compare(held, plain(value))

    return Wanted(f"{field} {compare.__name__} {value!r}", lambda c: compare(c[field], value), test)


def listed(field, values):
    held = list(map(plain, values))
    return Wanted(
        f"{field} in {values}", lambda c: c[field].in_(values), lambda row: plain(getattr(row, field)) in held
    )


def called(field, method, value):
    def test(row):
        held = getattr(row, field)
        return held is not None and (held.startswith(value) if method == "startswith" else value in held)

    return Wanted(f"{field} {method} {value!r}", lambda c: getattr(c[field], method)(value), test)


def joined(join, one, other):
    text = f"({one.text}) {join.__name__} ({other.text})"
    return Wanted(text, lambda c: join(one.make(c), other.make(c)), lambda row: join(one.test(row), other.test(row)))


def negated(one):
    return Wanted(f"not ({one.text})", lambda c: ~one.make(c), lambda row: not one.test(row))


def combined(parts):
    joins = st.sampled_from([operator.and_, operator.or_])
    return st.recursive(parts, lambda inner: st.builds(joined, joins, inner, inner) | inner.map(negated), max_leaves=3)


def on_field(field):
    if field == "sizes":
        return st.builds(called, st.just(field), st.just("contains"), NUMBERS)
    values = OPERANDS[field]
    forms = [
        st.builds(
            compared, st.just(field), st.sampled_from([operator.lt, operator.le, operator.gt, operator.ge]), values
        ),
        st.builds(compared, st.just(field), st.sampled_from([operator.eq, operator.ne]), values | st.none()),
        st.builds(listed, st.just(field), st.lists(values | st.none(), max_size=3)),
    ]
    if field == "name":
        forms.append(st.builds(called, st.just(field), st.sampled_from(["startswith", "contains"]), values))
    return st.one_of(forms)


ON_ONE_FIELD = st.one_of([combined(on_field(field)) for field in [*OPERANDS, "sizes"]])
CONDITIONS = st.lists(ON_ONE_FIELD | ON_ONE_FIELD | combined(ON_ONE_FIELD), min_size=1, max_size=2)

# --- the test ---


class Listed:
    """A table and the dict of records that it must equal."""

    def __init__(self, table):
        self.table = table
        self.rows = {}

    def changed(self, key, values):
        before = {name: getattr(self.rows[key], name) for name in FIELDS} if key in self.rows else {}
        return self.table.cls(**before | values | {"id": key})

    def write(self, txn, key, values):
        with contextlib.suppress(UniqueViolation):
            if values is None:
                self.table.delete(txn, key)
                self.rows.pop(key, None)
            elif "id" in values:
                self.rows[key] = self.table.put(txn, self.changed(key, values))
            elif self.table.update(txn, key, **values):
                self.rows[key] = self.changed(key, values)

    def matching(self, wanted):
        return [row for _, row in sorted(self.rows.items()) if all(one.test(row) for one in wanted)]

    def check(self, txn, wanted, *, is_snapshot):
        table, conditions = self.table, [one.make(self.table.c) for one in wanted]
        rows = table.select(*conditions).allow_scan().all(txn)
        assert sorted(rows, key=lambda row: row.id) == self.matching(wanted)
        assert table.select(*conditions).allow_scan().count(txn) == len(rows)
        query = table.select(*conditions).allow_scan().allow_sort()
        rows = query.limit(99).all(txn)
        assert sorted(rows, key=lambda row: row.id) == self.matching(wanted)
        assert query.first(txn) == (rows[0] if rows else None)
        assert query.reverse().all(txn) == rows[::-1]
        assert all_pages(query.limit(3), txn) == rows
        assert all_pages(query.reverse().limit(3), txn) == rows[::-1]

        for fields in (["id", "age"], ["note", "colour"]):
            dicts = [{name: getattr(row, name) for name in fields} for row in rows]
            assert query.limit(99).only(*fields).all(txn) == dicts
            assert table.get_many(txn, [row.id for row in rows], fields=fields) == dicts
        if is_snapshot:
            found = query.limit(99).only("id", "note").arrow(txn).read_all().to_pylist()
            assert found == [{"id": row.id, "note": row.note} for row in rows]

    def check_by(self, txn):
        unique = {one.name for one in self.table.schema.indexes.values() if one.is_unique}
        for name in ("a", "b") if "name" in unique else ():
            assert self.table.by(txn, name=name) == next((row for row in self.rows.values() if row.name == name), None)
        for size in (1, 2.5) if "sizes" in unique else ():
            assert self.table.by(txn, sizes=size) == next(
                (row for row in self.rows.values() if size in row.sizes), None
            )


def same_rows(db, prefix, kind, has_hook, declared, stored, others, own, is_pessimistic, queries, changes, batch):
    # An earlier release without the hook has stored the rows.
    old = Listed(Table("row", CLASSES[kind, False], prefix=prefix, **declared))
    with db.begin() as txn:
        for values in stored:
            old.write(txn, values["id"], values)
    new = Listed(Table("row", CLASSES[kind, has_hook], prefix=prefix, **declared))
    new.rows = {key: new.table.cls(**{name: getattr(row, name) for name in FIELDS}) for key, row in old.rows.items()}
    if any("note" in index.covering for index in declared["index"]):
        # A read is refused while the hook changes a value that an index covers.
        for key, row in new.rows.items():
            new.table.update(db, key, note=row.note)
    new.check(db.snapshot(), queries[0], is_snapshot=True)
    new.check(db.snapshot(), [], is_snapshot=True)

    # A serializable transaction would fail, because it reads rows that others have changed since its start.
    with db.begin(pessimistic=is_pessimistic, isolation="SI" if is_pessimistic else "serializable") as txn:
        # A pessimistic transaction takes over what others have changed since its start, by writing these rows too.
        for key, values in others if is_pessimistic else ():
            with as_rival():
                new.write(db, key, values)
            new.write(txn, key, {"note": "mine"})
        for key, values in own:
            new.write(txn, key, values)
        for wanted in queries:
            new.check(txn, wanted, is_snapshot=False)
        new.check_by(txn)

    for wanted, values in zip(queries, (changes, None), strict=False):
        conditions = [one.make(new.table.c) for one in wanted]
        query = new.table.select(*conditions, *([bool] if kind == "struct" else [])).allow_scan()
        keys = [row.id for row in new.matching(wanted)]
        if values is None:
            assert query.delete_in_steps(db, batch=batch).changed == len(keys)
            new.rows = {key: row for key, row in new.rows.items() if key not in keys}
        else:
            assert query.backfill(db, lambda _, values=values: values, batch=batch).changed == len(keys)
            new.rows |= {key: new.changed(key, values) for key in keys}
        assert sorted(new.table.select().iter(db), key=lambda row: row.id) == new.matching([])


@pytest.mark.parametrize("examples", [8, pytest.param(25, marks=pytest.mark.long(on_tikv=True))])
def test_every_way_to_read_gives_the_same_rows(db, new_prefix, examples):
    @settings(max_examples=examples)
    @given(
        kind=st.sampled_from(KINDS),
        has_hook=st.booleans(),
        declared=declarations(),
        stored=st.lists(ROWS, min_size=4, max_size=10),
        others=st.lists(st.tuples(IDS, CHANGES), max_size=3, unique_by=operator.itemgetter(0)),
        own=WRITES,
        is_pessimistic=st.booleans(),
        queries=st.lists(CONDITIONS, min_size=3, max_size=3),
        changes=CHANGES,
        batch=st.sampled_from([1, 2, 256]),
    )
    def run(**generated):
        same_rows(db, new_prefix(), **generated)

    run()
