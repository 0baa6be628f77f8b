"""Generated conditions mean the same as data, in `select`, and in a CHECK of SQLite."""

import contextlib
import dataclasses
import datetime
import decimal
import itertools
import json
import math
import pickle
import random
import sqlite3
import uuid
from typing import Any

import pytest

from pytikv.model import Index, SchemaError, Table, columns
from pytikv.model.expressions.evaluation import check_test, implies, index_test
from pytikv.model.expressions.expression_json import from_json, to_json
from pytikv.model.queries.language.rules import ANY_COLUMNS, expression_of
from pytikv.model.records.terms import Term
from tests.model.expressions.users import Role


@dataclasses.dataclass
class Row:
    id: int
    a: int | None
    b: float | None
    s: str | None
    t: str | None
    meta: dict[str, int]
    tags: list[str] | None
    role: Role | None
    loose: Any


c = columns(Row)
NUMBERS = [-1, 0, 1, 2]
TEXTS = ["", "a", "A", "ab", "Ab", "bé"]
"""SQLite's `lower` knows only ASCII, so there is no other capital."""
SQL_NUMBERS = {"c.a": "a", "c.b": "b", "c.s.length()": "length(s)", "c.meta['k']": "k"}
SQL_TEXTS = {"c.s": "s", "c.t": "t", "c.s.lower()": "lower(s)", "c.t.casefold()": "lower(t)"}
SIGNS = ["==", "!=", "<", "<=", ">", ">="]


def draw_rows(rng, floats=(None, -1.0, 0.0, 0.5, 2.0)):
    choices = [
        [None, *NUMBERS],
        floats,
        [None, *TEXTS],
        [None, *TEXTS],
        [{}, {"k": 0}, {"k": 2}],
        [None, [], ["a"], ["ab", "A"]],
        [None, *Role],
        [None, 0, 1, 1.0, True, 2.5, "a", "Ab"],
    ]
    return [Row(id, *map(rng.choice, choices)) for id in range(40)]


def sql_leaf(rng):
    """Return a condition in Python and in SQL."""
    terms, values = rng.choice([(SQL_NUMBERS, NUMBERS), (SQL_TEXTS, TEXTS)])
    (term, sql), (other, other_sql) = rng.choices(list(terms.items()), k=2)
    sign, value, high = rng.choice(SIGNS), repr(rng.choice(values)), repr(rng.choice(values))
    listed = ", ".join(map(repr, rng.sample(values, rng.randrange(4))))
    forms = [
        *[(f"{term} {sign} {value}", f"{sql} {sign} {value}")] * 3,
        (f"{term} {sign} {other}", f"{sql} {sign} {other_sql}"),
        (f"{term} == None", f"{sql} IS NULL"),
        (f"{term} != None", f"{sql} IS NOT NULL"),
        (f"{term}.in_([{listed}])", f"{sql} IN ({listed})"),
        (f"{term}.in_([None, {listed}])", f"{sql} IS NULL OR {sql} IN ({listed})"),
        (f"{term}.between({value}, {high})", f"{sql} BETWEEN {value} AND {high}"),
    ]
    if values is TEXTS:
        forms += [
            (f"{term}.startswith({value})", f"{sql} GLOB {value} || '*'"),
            (f"{term}.endswith({value})", f"{sql} GLOB '*' || {value}"),
            (f"{term}.contains({value})", f"instr({sql}, {value}) > 0"),
        ]
    return rng.choice(forms)


def any_leaf(rng):
    """Like `sql_leaf`, with values that SQL does not have."""
    if rng.random() < 0.6:
        return sql_leaf(rng)
    sign, text = rng.choice(SIGNS), repr(rng.choice(TEXTS))
    forms = [
        f"c.tags.contains({text})",
        f"c.tags.length() {sign} c.a",
        f"c.role {sign} 'Guest'",
        f"c.role.lower() {sign} 'admin'",
        f"c.loose {sign} {rng.choice([text, 1, 1.0, True, 'c.s', 'c.b'])}",
        f"c.loose.lower() {sign} {text}",
        f"c.b {sign} float('{rng.choice(['nan', 'inf'])}')",
    ]
    return rng.choice(forms), ""


def draw_condition(rng, leaf, depth=3):
    if depth == 0 or rng.random() < 0.3:
        return leaf(rng)
    left, left_sql = draw_condition(rng, leaf, depth - 1)
    if rng.random() < 0.3:
        return f"~({left})", f"NOT ({left_sql})"
    right, right_sql = draw_condition(rng, leaf, depth - 1)
    sign, word = rng.choice([("&", "AND"), ("|", "OR")])
    return f"({left}) {sign} ({right})", f"({left_sql}) {word} ({right_sql})"


def stored(condition):
    """Return the expression of a condition, after showing that each of its forms gives it back."""
    expression = expression_of(condition)
    names = {"c": ANY_COLUMNS} | {name: __import__(name) for name in expression.imports}
    of_source = expression_of(eval(repr(expression), names))
    of_json = from_json(json.loads(json.dumps(to_json(expression), allow_nan=False)))
    assert expression == of_source == of_json == pickle.loads(pickle.dumps(expression))
    assert to_json(of_source) == to_json(of_json) == to_json(expression)
    return of_json


@pytest.mark.parametrize("seed", range(8))
def test_a_check_passes_where_that_of_sqlite_does(seed):
    rng = random.Random(seed)
    rows = draw_rows(rng)
    values = [(row.id, row.a, row.b, row.s, row.t, row.meta.get("k")) for row in rows]
    for _ in range(80):
        source, sql = draw_condition(rng, sql_leaf)
        with contextlib.closing(sqlite3.connect(":memory:")) as sqlite:
            sqlite.execute(f"CREATE TABLE r (id, a, b, s, t, k, CHECK ({sql}))")
            sqlite.executemany("INSERT OR IGNORE INTO r VALUES (?, ?, ?, ?, ?, ?)", values)
            accepted = [rows[id] for (id,) in sqlite.execute("SELECT id FROM r ORDER BY id")]
        assert list(filter(check_test(stored(eval(source))), rows)) == accepted, source


@pytest.mark.parametrize("seed", range(4))
def test_a_partial_index_has_the_rows_that_select_finds(db, seed):
    rng = random.Random(seed)
    rows = draw_rows(rng, [None, -0.0, 1.0, math.inf, math.nan])
    conditions = {f"i{at}": eval(draw_condition(rng, any_leaf)[0]) for at in range(20)}
    indexes = [Index("id", where=stored(condition), name=name) for name, condition in conditions.items()]
    plain = Table("plain", Row, key="id", codec="msgpack")
    indexed = Table("indexed", Row, key="id", codec="msgpack", index=indexes)
    plain.put_many(db, rows)
    indexed.put_many(db, rows)
    for name, condition in conditions.items():
        expected = sorted(plain.select(condition).allow_scan().values("id").all(db))
        assert indexed.select().using(name).values("id").all(db) == expected, condition
        assert sorted(indexed.select(condition).values("id").all(db)) == expected, condition


@pytest.mark.long
def test_no_row_disproves_an_implication():
    rng = random.Random(0)
    rows = [row for _ in range(5) for row in draw_rows(rng, [None, 0.0, 0.5, 1.0, 2.0, math.nan])]
    expressions = {expression_of(eval(draw_condition(rng, any_leaf, rng.randrange(3))[0])) for _ in range(200)}
    bounds = itertools.product(["c.b", "c.loose"], SIGNS, [0, 1])
    expressions |= {expression_of(eval(f"{term} {sign} {bound}")) for term, sign, bound in bounds}
    met = {one: set(map(id, filter(index_test(one), rows))) for one in expressions}
    proofs = [pair for pair in itertools.permutations(expressions, 2) if implies(*pair)]
    assert len(proofs) > 300
    assert [(given, wanted) for given, wanted in proofs if not met[given] <= met[wanted]] == []


NOON = datetime.datetime(2026, 1, 31, 12)
CONSTANTS = [
    (True, True),
    (2**70, 2**70),
    ("é'\"", "é'\""),
    (Role.ADMIN, "Admin"),
    (0.1, {"float": "0.1"}),
    (-math.inf, {"float": "-inf"}),
    (b"\xff", {"bytes": "/w=="}),
    (decimal.Decimal("1.50"), {"Decimal": "1.50"}),
    (uuid.UUID(int=1), {"UUID": "00000000-0000-0000-0000-000000000001"}),
    (NOON, {"datetime": "2026-01-31T12:00:00"}),
    (datetime.datetime.fromisoformat("2026-01-31T13:00+01:00"), {"datetime": "2026-01-31T12:00:00+00:00"}),
    (NOON.date(), {"date": "2026-01-31"}),
    (NOON.time(), {"time": "12:00:00"}),
    (datetime.timedelta(seconds=-1), {"timedelta": "-1000000"}),
]


@pytest.mark.parametrize(("value", "form"), CONSTANTS)
def test_the_stored_form_of_a_constant(value, form):
    expression = stored(c.loose >= value)
    assert to_json(expression) == {"format": 1, "condition": [">=", "loose", form]}
    assert index_test(expression, dict.get)({"loose": value})


def test_the_stored_form_of_a_condition():
    either = ["or", ["<", "a", {"term": 'meta["\\u00e9"]'}], ["contains", "tags", "x"]]
    form = {"format": 1, "condition": ["and", ["not", ["in", "s.lower()", "a", None]], either]}
    assert to_json(stored((c.tags.contains("x") | (c.a < c.meta["é"])) & ~c.s.lower().in_([None, "a"]))) == form


@pytest.mark.parametrize("key", ["", 'a"]["b', "\\", "x.lower()", "\n\x7f", "\U0001f600"])
def test_any_key_of_a_dict_can_stand_in_a_term(key):
    assert stored(c.loose[key].length() == 1).terms == {Term("loose", (key,), ("length",))}


@pytest.mark.parametrize("node", [None, ["and"], ["like", "s", "x"], ["<", "a", {"Decimal": "x"}], ["<", "a", [1]]])
def test_a_damaged_condition_is_refused(node):
    with pytest.raises(SchemaError, match="damaged"):
        from_json({"format": 1, "condition": node})


def test_a_later_format_is_refused():
    with pytest.raises(SchemaError, match="upgrade pytikv"):
        from_json({"format": 2, "condition": ["in", "a", 1]})


def test_renaming_reaches_both_sides():
    assert expression_of(~(c.s.lower() < c.t)).renamed({"s": "t", "t": "s"}) == expression_of(~(c.t.lower() < c.s))


@pytest.mark.parametrize("word", ["and", "or"])
def test_the_grouping_of_one_operator_makes_no_difference(word):
    x, y, z = (["in", field, None] for field in ("a", "b", "s"))
    nested = from_json({"format": 1, "condition": [word, x, [word, y, z]]})
    assert to_json(nested)["condition"] == [word, x, y, z]
