"""A condition means what the same Python expression means, and is never answered in silence where Python raises."""

import dataclasses
import itertools
import operator
import random
import warnings
from typing import Any

import pytest

from pytikv.model import Index, QueryWarning, RowError, Table

TEXTS = ["", "a", "Ab", "ba"]
NUMBERS = [0, 1, 2.5, True]
LISTS = [[], ["a"], [1, "b"], [["a"]], [{"a": 1}]]
DICTS = [{}, {"a": 1}, {"b": {"a": 1}}]
OPERANDS = [*TEXTS, *NUMBERS, *LISTS, *DICTS, b"a", ("a",), {"a"}, 300, None]
STORED = {
    Any: [*TEXTS, *NUMBERS, *LISTS, *DICTS, None],
    dict: DICTS,
    dict[str, Any] | None: [*DICTS, None],
    list: LISTS,
    list | dict: [*LISTS, *DICTS],
    set: [set(), {"a"}, {1, "b"}],
    str | int: [*TEXTS, 0, 1],
    str | list: [*TEXTS, *LISTS],
    str | None: [*TEXTS, None],
    bytes: [b"", b"ab"],
}


def ordering(compare):
    def in_python(value, bound):
        # These are the documented differences to Python.
        kinds = {isinstance(one, str) for one in (value, bound) if isinstance(one, (str, int, float))}
        return value is not None and len(kinds) < 2 and compare(value, bound)

    return compare, in_python


def method(name, in_python):
    return (
        lambda column, given: getattr(column, name)(given),
        lambda value, given: value is not None and in_python(value, given),
    )


OPERATORS = {
    "==": (operator.eq, operator.eq),
    "!=": (operator.ne, operator.ne),
    **{compare.__name__: ordering(compare) for compare in (operator.lt, operator.le, operator.gt, operator.ge)},
    "between": (lambda column, given: column.between(given, given), ordering(lambda v, given: given <= v <= given)[1]),
    "in_": (lambda column, given: column.in_([given]), lambda value, given: value in [given]),
    "contains": method("contains", operator.contains),
    "startswith": method("startswith", lambda value, text: value.startswith(text)),
    "endswith": method("endswith", lambda value, text: value.endswith(text)),
    "istartswith": method("istartswith", lambda value, text: value.casefold().startswith(text.casefold())),
    "icontains": method("icontains", lambda value, text: text.casefold() in value.casefold()),
}


def verdict(in_python, value, given):
    """Return Python's result, or None if it raises."""
    try:
        return in_python(value, given)
    except TypeError, AttributeError, ValueError:
        return None


def outcome(call):
    """Return the result of a call, or None if it raises, and whether it has warned."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", QueryWarning)
        try:
            return call(), bool(caught)
        except RowError:
            return None, False


def table_of(hint, prefix, **options):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("value", hint), ("seen", bool, False)])
    return Table("row", cls, key="id", prefix=prefix, **options), cls


def check_reads(db, query, wanted, *, is_defined):
    found, has_warned = outcome(lambda: query.values("id").all(db))
    assert outcome(lambda: query.values("id").all(db.with_options(strict=False))) == (found, has_warned), query
    if is_defined:
        assert (found, has_warned) == (wanted, False), query
    else:
        assert found is None or has_warned, query


def check_writes(db, table, query, wanted, *, may_raise, must_raise):
    for write, unchanged in (
        (query.delete, table.select()),
        (lambda txn: query.update(txn, seen=True), table.select(seen=False)),
    ):
        with db.begin() as txn:
            before = set(table.select().values("id").all(txn))
            count, has_warned = outcome(lambda: write(txn))  # noqa: B023 (it is called at once)
            changed = before - set(unchanged.allow_scan().values("id").all(txn))
            txn.rollback()
        if count is None:
            assert (may_raise, changed) == (True, set()), query
        else:
            assert (must_raise, has_warned, changed) == (False, may_raise, set(wanted)), query


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("hint", STORED, ids=str)
def test_every_operator_agrees_with_python(db, new_prefix, hint, is_nested):
    rng = random.Random(f"{hint} {is_nested}")
    table, row = table_of(dict[str, hint] if is_nested else hint, new_prefix())
    column = table.c.value["item"] if is_nested else table.c.value
    accepted = 0
    for build, in_python in OPERATORS.values():
        values = [rng.choice(STORED[hint]) for _ in range(2)]
        table.put_many(db, [row(id, {"item": one} if is_nested else one) for id, one in enumerate(values)])
        for given in rng.sample(OPERANDS, 3):
            condition, _ = outcome(lambda: build(column, given))  # noqa: B023 (it is called at once)
            if condition is None:
                continue
            accepted += 1
            is_negated = rng.random() < 0.5
            verdicts = [verdict(in_python, one, given) for one in values]
            wanted = [id for id, met in enumerate(verdicts) if met is (not is_negated)]
            query, raises = table.select(~condition if is_negated else condition).allow_scan(), None in verdicts
            check_reads(db, query, wanted, is_defined=not raises)
            check_writes(db, table, query, wanted, may_raise=raises, must_raise=raises and is_negated)
    assert accepted


@pytest.mark.parametrize("hint", STORED, ids=str)
def test_contains_agrees_with_python_for_every_value(hint):
    table, _ = table_of(hint, b"contains/")
    for value, given in itertools.product(STORED[hint], OPERANDS):
        found, _ = outcome(lambda: table.c.value.contains(given).matches({"value": value}.get))  # noqa: B023 (as above)
        wanted = verdict(OPERATORS["contains"][1], value, given)
        # A declared type may refuse an operand of another type.
        assert found is wanted or (found is None and hint is not Any), (value, given)


@pytest.mark.parametrize("hint", [dict, Any, list | dict])
@pytest.mark.parametrize("index", [[], [Index("value", each="value")]], ids=["scan", "each"])
def test_no_dict_contains_a_dict(db, new_prefix, hint, index):
    table, row = table_of(hint, new_prefix(), index=index)
    table.put(db, row(1, {"plan": "pro"}))
    for call in (
        lambda pays: table.select(pays).allow_scan().all(db),
        lambda pays: table.select(~pays).allow_scan().delete(db),
        lambda pays: table.select(~pays).allow_scan().delete_in_steps(db),
        lambda pays: table.select(~pays).allow_scan().delete_in_steps(db),
    ):
        with pytest.raises(RowError, match=r"cannot contain \{'plan': 'pro'\}"):
            call(table.c.value.contains({"plan": "pro"}))
    assert table.select().count(db) == 1


def test_no_call_changes_a_row_that_a_negation_cannot_judge(db, new_prefix):
    table, row = table_of(Any, new_prefix())
    table.put_many(db, [row(1, "old"), row(2, 5, seen=True)])
    others = ~table.c.value.startswith("keep")
    query = table.select(others).allow_scan()
    kept = table.select(table.c.value.startswith("keep")).allow_scan()
    for call in (
        lambda: kept.delete(db),
        lambda: kept.update(db, value=0),
        lambda: kept.backfill(db, lambda _: {"value": 0}),
        lambda: table.select(others, id=2).delete(db),
        lambda: query.delete_in_steps(db),
        lambda: query.backfill(db, lambda _: {"value": 0}),
        lambda: table.select(others).allow_scan().delete_in_steps(db),
        lambda: table.select(others).allow_scan().backfill(db, lambda _: {"value": 0}),
        lambda: table.select(~table.c.id.in_(table.select(~others).allow_scan().values("id"))).allow_scan().delete(db),
        lambda: table.select(table.c.id.in_(query.values("id"))).delete(db),
    ):
        with pytest.raises(RowError, match="a value of class int, for which Python cannot evaluate"):
            call()
    assert table.select().values("value").all(db) == ["old", 5]
    # As in Python, an earlier condition protects a later one.
    assert table.select(table.c.seen == False, others).allow_scan().delete(db) == 1  # noqa: E712 (it is a condition)
