"""After `apply`, all entries are those that its code computes, whichever releases have written before."""

import dataclasses
import functools
import itertools
import operator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import pydantic
import pytest

from pytikv.model import Index, Table, apply, plan
from tests.support.cases import each_value
from tests.support.user_releases import NAME, filled, release, warnings
from tests.support.waivers import accept_all, waived

ROWS, SAMPLE = 12, 2
"""The sample has only the first and the last row."""


def with_property(convert):
    return release(NAME, members={"login": property(lambda row: convert(row.name))}, index=["login"])


def with_condition(convert):
    return release(NAME, index=[Index("name", where=lambda row: convert(row.name) == row.name)])


def with_cached(cache, use, convert):
    members = {"is_plain": cache(lambda row: convert(row.name) == row.name), "__hash__": lambda row: hash(row.name)}
    return release(NAME, members=members, index=[Index("name", where=lambda row: use(row.is_plain))])


def with_cached_property(convert):
    return with_cached(functools.cached_property, bool, convert)


def with_cached_method(convert):
    return with_cached(functools.cache, operator.call, convert)


def with_post_init(convert):
    members = {"__post_init__": lambda row: setattr(row, "name", convert(row.name))}
    return release(NAME, members=members, index=["name"])


def with_validator(convert):
    cls = pydantic.create_model("User", id=int, name=(Annotated[str, pydantic.AfterValidator(convert)], ""))
    return Table("user", cls, key="id", index=["name"])


def write(db, table, key):
    table.put(db, table.cls(id=key, name="Ann"))


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    "declare", [with_property, with_condition, with_cached_property, with_cached_method, with_post_init, with_validator]
)
def test_apply_repairs_the_entries_of_other_code_outside_the_sample(db, declare):
    old, new = declare(str.strip), declare(str.lower)
    events = list(itertools.product((old, new), ("write", "apply")))
    # Each history follows an apply of the old release, so none needs to begin with another one.
    first_events = [event for event in events if event != (old, "apply")]
    histories = list(itertools.product(first_events, events, (old, new)))
    # The catalog sees only a fingerprint of the code, so one kind of code goes through all histories.
    for *history, last in histories if declare is with_property else histories[::5]:
        old.put_many(db, [old.cls(id=key) for key in range(ROWS)])
        apply(db, [old])
        for key, (table, event) in enumerate(history, start=5):
            if event == "write":
                write(db, table, key)
            else:
                accept_all(db, table)
                apply(db, [table], sample=SAMPLE)
        accept_all(db, last)
        apply(db, [last], sample=SAMPLE)
        assert (last.check(db).problems, plan(db, [last])) == ([], [])


@waived
@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("parts", [("login",), ("name", "login")], ids="-".join),
    pytest.mark.parametrize("order", [1, -1], ids=["to a property", "to a field"]),
)
def test_apply_repairs_an_index_whose_part_changes_between_field_and_property(db, order, parts):
    index = [Index(*parts, name="login")]
    as_field = release(NAME, ("login", str, ""), index=index)
    as_property = release(NAME, members={"login": property(lambda row: row.name.lower())}, index=index)
    old, new = [as_field, as_property][::order]
    for writer, deleter in itertools.product((old, new), repeat=2):
        apply(db, [filled(db, old, ROWS)])
        assert ("unsafe", "login", "stopped") in warnings(db, new, sample=SAMPLE)
        for key in (5, 6):
            write(db, writer, key)
        deleter.delete(db, 5)
        apply(db, [new], sample=SAMPLE)
        assert (new.check(db).problems, plan(db, [new])) == ([], [])


@waived
@pytest.mark.long(on_tikv=True)
def test_a_write_of_other_code_during_a_repair_needs_another_one(db):
    old, new = filled(db, with_property(str.strip), ROWS), with_property(str.lower)
    waiting = [5]

    def write_behind_the_repair(step, progress):
        if progress.rows == ROWS and waiting:
            with ThreadPoolExecutor() as other:  # a callback cannot use the client in its own thread
                other.submit(write, db, old, waiting.pop()).result()

    apply(db, [new], sample=SAMPLE, on_progress=write_behind_the_repair)
    assert [step.action for step in plan(db, [new], sample=SAMPLE)] == ["repair"]
    apply(db, [new], sample=SAMPLE)
    assert (new.select(login="ann").count(db), plan(db, [new])) == (1, [])


@waived
@pytest.mark.long(on_tikv=True)
def test_an_index_still_needs_its_repair_after_a_release_that_did_not_declare_it(db):
    old, new = with_post_init(str.strip), with_post_init(str.lower)
    write(db, filled(db, old, ROWS), 5)
    apply(db, [release(NAME, members={"__post_init__": new.cls.__post_init__})], sample=SAMPLE)
    accept_all(db, new)
    apply(db, [new], sample=SAMPLE)
    assert (new.select(name="ann").count(db), plan(db, [new])) == (1, [])


@waived
def test_a_table_that_was_empty_needs_no_repair(db):
    apply(db, [with_property(str.strip)])
    new = with_property(str.lower)
    assert [step.action for step in apply(db, [new])] == ["describe"]
    assert plan(db, [filled(db, new)]) == []


def test_code_that_an_index_does_not_depend_on_needs_no_repair(db):
    def with_home(convert):
        members = {"__post_init__": lambda home: setattr(home, "city", convert(home.city))}
        home = dataclasses.make_dataclass("Home", [("city", str)], namespace=members)
        return release(NAME, ("home", home | None, None), index=["name"])

    filled(db, with_home(str.strip))
    assert [step.action for step in apply(db, [filled(db, with_home(str.lower))])] == ["describe"]
