"""`plan` announces what a release cannot do, and its advice works."""

import dataclasses
import datetime
import enum
import uuid
from typing import Literal

import pytest

from pytikv.model import Index, Ref, RowError, SchemaError, Table, Upgrade, accept, apply, plan
from tests.model.inferred.changed_tables import aged, assert_refused, db, record, running, table
from tests.support.waivers import ignores_waivers

__all__ = ["db"]

BEFORE = enum.Enum("State", {"open": "open", "cancelled": "cancelled"})
RESPELT = enum.Enum("State", {"open": "open", "cancelled": "canceled"})
FEWER = enum.Enum("State", {"open": "open"})


def unsafe(db, *tables):
    return [step for step in plan(db, tables) if step.action == "unsafe" and not step.is_accepted]


# --- searches that decode no row --------------------------------------------------------------------------------------


def searched(way, state):
    code = property(lambda row: str(getattr(row.state, "value", row.state)))
    cls = dataclasses.make_dataclass("Row", [("id", int), ("state", state)], namespace={"code": code})
    return Table("t", cls, **{"key": "id"} | way)


@pytest.mark.long(after=2)
@pytest.mark.parametrize(
    "way", [{"index": ["state"]}, {"unique": ["state"]}, {"index": ["code"]}, {"key": ("state", "id")}], ids=str
)
@pytest.mark.parametrize(
    ("old", "value", "new"),
    [(BEFORE, BEFORE.cancelled, RESPELT), (BEFORE, BEFORE.cancelled, FEWER), (Literal["a", "b"], "b", Literal["a"])],
)
def test_a_member_cannot_go_while_a_search_would_miss_its_rows(db, way, old, value, new):
    running(db, searched(way, old), state=value)
    later = searched(way, new)
    assert any(step.is_refused for step in plan(db, [later]))
    with pytest.raises(SchemaError, match="can give wrong values"):
        later.select().count(db)


def test_a_member_with_another_value_is_told_to_keep_it(db):
    running(db, searched({"index": ["state"]}, BEFORE), state=BEFORE.open)
    assert_refused(db, searched({"index": ["state"]}, RESPELT), "t.state", "cancelled was stored as 'cancelled'")


def test_a_member_may_go_if_each_search_reads_the_field(db):
    running(db, searched({}, BEFORE), state=BEFORE.cancelled)
    with pytest.raises(RowError):
        searched({}, RESPELT).select(state=RESPELT.cancelled).allow_scan().count(db)


@ignores_waivers
@pytest.mark.long
def test_an_upgrade_cannot_go_while_an_index_has_the_values_before_it(db):
    def release(**options):
        return table(kw=int, options={"index": ["kw"], **options})

    plain = db.with_options(strict=False)
    running(plain, release(version=1), kw=1)
    upgrade = Upgrade(lambda row: row | {"kw": row["kw"] * 1000}, changes=["kw"])
    lazy = release(version=2, upgrade={1: upgrade})
    lazy.put(plain, lazy.cls(2, 5000))
    with pytest.raises(SchemaError):
        release(version=2).select(kw=1000).count(db)
    apply(plain, [lazy])
    assert release(version=2).select(kw=1000).count(db) == 1


# --- writes that wait for apply ---------------------------------------------------------------------------------------


@pytest.mark.long
def test_plan_announces_a_unique_index_that_cannot_check_writes_during_the_deployment(db):
    old = running(db, table())
    new = table(handle=(str | None, None), options={"unique": ["handle"]})
    (step,) = unsafe(db, new)
    assert (step.name, step.when, step.is_refused) == ("handle", "before", False)
    assert "next release" in step.reason

    accept(db, [new], ["t.handle"])
    assert unsafe(db, new) == []
    new.put(db, new.cls(2))
    with pytest.raises(SchemaError, match="when the old release has stopped"):
        new.put(db, new.cls(3, "ann"))
    apply(db, [new])
    running(db, old)
    new.put(db, new.cls(3, "ann"))
    assert plan(db, [new]) == []


def test_a_partial_unique_index_is_announced(db):
    running(db, table(name=str), name="ann")
    new = table(name=str, options={"unique": [Index("name", where=lambda row: row.id > 0)]})
    assert [step.name for step in unsafe(db, new)] == ["name"]


def test_an_index_that_can_be_built_early_or_checks_nothing_is_not_announced(db):
    running(db, table())
    running(db, table(name=(str, "")))
    new = table(name=(str, ""), age=(int, 0), options={"unique": ["name"], "index": ["age"]})
    assert unsafe(db, new) == []
    assert {step.name: step.when for step in plan(db, [new]) if step.name} == {"name": "before", "age": "after"}


def test_plan_announces_a_reference_whose_parents_cannot_be_deleted_during_the_deployment(db):
    teams = running(db, Table("team", record(id=int), key="id"))
    running(db, table())
    new = table(team=(int | None, None), options={"index": ["team"], "refs": {"team": Ref(teams)}})
    (step,) = unsafe(db, teams, new)
    assert step.name == "team"
    assert "cannot delete rows of table 'team'" in step.reason
    with pytest.raises(SchemaError, match="when the old release has stopped"):
        teams.delete(db, 1)
    apply(db, [teams, new])
    teams.delete(db, 1)
    assert unsafe(db, teams, new) == []


# --- advice -----------------------------------------------------------------------------------------------------------

HOME = record(zip=(str, ""))
ORDER, SWAPPED = enum.Enum("Kind", "A B"), enum.Enum("Kind", "B A")


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("old", "values", "new"),
    [
        ({"x": HOME}, {"x": HOME()}, {"x": record(code=(str, ""))}),
        ({"x": ORDER}, {"x": ORDER.A}, {"x": SWAPPED}),
        ({}, {}, {"x": (uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))}),
        ({"x": (int, 0)}, {}, {"x": (int, 1)}),
    ],
    ids=["nested rename", "swapped members", "computed default", "changed default"],
)
def test_the_advice_is_a_backfill_and_never_an_upgrade(db, old, values, new):
    aged(db, table(**old), **values)
    reasons = " ".join(step.reason for step in unsafe(db, table(**new)))
    assert "backfill" in reasons
    with pytest.raises(SchemaError) as refusal:
        table(**new).get(db, 1)
    for text in (reasons, str(refusal.value)):
        assert "upgrade" not in text.lower()
        assert "sample" not in text


def test_after_the_backfill_a_changed_default_is_due_for_review(db):
    running(db, table())
    old, new = table(plan=(str, "free")), table(plan=(str, "trial"))
    apply(db, [old])
    assert [step.when for step in unsafe(db, new)] == ["later"]
    old.select().allow_scan().backfill(db, lambda row: {"plan": row.plan})
    assert [step.when for step in unsafe(db, new)] == ["before"]


def test_a_default_that_differs_at_each_start_is_told_to_be_a_factory(db):
    aged(db, table(at=(datetime.datetime, datetime.datetime(2026, 1, 1))))
    assert_refused(db, table(at=(datetime.datetime, datetime.datetime(2026, 1, 2))), "t.at", "default_factory")


# --- a type that now allows None --------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"index": ["name"]}], ids=str)
def test_allowing_none_is_unsafe_for_the_old_release_and_not_refused(db, options):
    old = running(db, table(name=str, options=options), name="ann")
    new = table(name=str | None, options=options)
    assert [(step.name, step.is_refused) for step in unsafe(db, new)] == [("name", False)]
    new.put(db, new.cls(2, None))
    assert new.select(name="ann").allow_scan().count(db) == 1
    with pytest.raises(RowError):
        old.get(db, 2)


@pytest.mark.long(after=1)
@pytest.mark.parametrize("name", [(str | None, None), (int | None, 0), (str | int | None, "")], ids=str)
def test_allowing_none_hides_no_other_change(db, name):
    running(db, table())
    apply(db, [table(name=(str, ""))])
    assert_refused(db, table(name=name), "t.name")
