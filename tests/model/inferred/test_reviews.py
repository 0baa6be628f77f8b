"""A client refuses a class that can misread rows, until the change is accepted. It never locks out a release."""

import asyncio
import datetime
import json
import re
import sys
from dataclasses import dataclass
from typing import Literal

import pytest

import pytikv
from pytikv.model import Index, SchemaError, Table, Upgrade, accept, apply, plan
from pytikv.model.inferred.description import fingerprints, releases
from pytikv.model.inferred.rules import rules_of
from tests.model.inferred.changed_tables import again, aged, assert_refused, db, restart, running, table
from tests.support.command_line import run, url
from tests.support.table_parts import catalog_of
from tests.support.waivers import ignores_waivers

__all__ = ["db", "run", "url"]


def first():
    return table(plan=(str, "free"))


def second():
    return table(plan=(str, "trial"))


def trimming():
    @dataclass
    class Row:
        id: int
        name: str = ""

        def __post_init__(self):
            self.name = self.name.strip()

    return table(Row)


def lowering():
    @dataclass
    class Row:
        id: int
        name: str = ""

        def __post_init__(self):
            self.name = self.name.lower()

    return table(Row)


def upgrade_python(monkeypatch):
    """From now on, all code has other fingerprints."""
    checksum = fingerprints.checksum
    monkeypatch.setattr(fingerprints, "checksum", lambda data: checksum(b"next" + data))
    monkeypatch.setattr(releases, "tools", lambda: {"python": "3.99"})


def put_in_batch(db, one):
    with db.batch() as batch:
        batch.put(one, one.cls(2))


CALLS = {
    "get": lambda db, one: one.get(db, 1),
    "get_many": lambda db, one: one.get_many(db, [1]),
    "scan": lambda db, one: one.select().all(db),
    "index": lambda db, one: one.select(age=0).all(db),
    "covered": lambda db, one: one.select(age=0).count(db),
    "put": lambda db, one: one.put(db, one.cls(2)),
    "insert": lambda db, one: one.insert(db, one.cls(2)),
    "update": lambda db, one: one.update(db, 1, age=2),
    "delete": lambda db, one: one.delete(db, 1),
    "backfill": lambda db, one: one.select().allow_scan().backfill(db, lambda row: {"age": 1}),
    "batch": put_in_batch,
    "migrate": lambda db, one: one.migrate(db),
    "apply": lambda db, one: apply(db, [one]),
}


@pytest.mark.long(after=1)
@pytest.mark.parametrize("call", CALLS)
def test_every_call_is_refused_until_the_change_is_accepted(db, call):
    options = {"index": ["age"]}
    old = aged(db, table(age=(int, 0), plan=(str, "free"), options=options))
    new = table(age=(int, 0), plan=(str, "trial"), options=options)
    # What another view of the connection has learned with the same table must not let this one in.
    plain = db.with_options(strict=False)
    with pytest.warns(UserWarning, match=r"can give wrong values \(t\.plan"):
        assert new.select(age=0).one(plain) == new.update(plain, 1, age=0)

    for _ in range(2):
        with pytest.raises(pytikv.TikvError, match=r"its default was 'free'.*pytikv table accept t\.plan"):
            CALLS[call](db, new)
    assert old.select().all(db) == [old.cls(1)]
    assert new.get(plain, 1) is not None

    assert [(step.subject, step.is_accepted) for step in accept(db, [new], ["t.plan"])] == [("t.plan", True)]
    CALLS[call](db, new)


@pytest.mark.long(on_tikv=True)
def test_programs_on_a_server_learn_of_a_review_and_of_each_other(clean_tikv_server):
    def program():
        return pytikv.TransactionClient.connect(clean_tikv_server.url)

    with program() as old, program() as new, program() as operator:
        aged(old, first(), plan="gold")
        assert_refused(new, second(), "t.plan")
        accept(operator, [second()], ["t.plan"])
        assert second().get(new, 1).plan == "gold"
        apply(operator, [running(new, second())])
    with program() as rollback:
        running(rollback, first())


@pytest.mark.long
def test_asyncio_tasks_share_the_review():
    async def main():
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            old, new = first(), second()
            oldest = table()
            await oldest.put(db, oldest.cls(0))
            await asyncio.gather(*(old.put(db, old.cls(n)) for n in range(8)))
            errors = await asyncio.gather(*(new.get(db, n) for n in range(8)), return_exceptions=True)
            assert {type(one) for one in errors} == {SchemaError}
            await accept(db, [new], ["t.plan"])
            assert len(await asyncio.gather(*(new.put(db, new.cls(n)) for n in range(8)))) == 8

    asyncio.run(main())


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "later",
    [
        lambda: table(plan=(str, "free"), age=(int, 0)),
        table,
        lambda: table(tier=(str, "free"), options={"renamed": {"plan": "tier"}}),
        lambda: table(plan=(str, "free"), options={"index": ["plan"], "version": 2}),
    ],
)
def test_a_safe_change_needs_no_step(db, later):
    running(db, first())
    assert not any(step.is_refused or step.action == "unsafe" for step in plan(db, [later()]))
    running(db, later())


def test_a_table_that_was_never_written_takes_any_class(db):
    assert first().get(db, 1) is None
    running(db, second())


def test_a_drained_table_needs_a_review_because_the_old_release_may_write_again(db):
    running(db, first()).delete(db, 1)
    renamed = table(tier=(str, "free"))
    assert_refused(db, renamed, "t.tier", "renamed=")
    accept(db, [renamed], ["t.tier"])
    running(db, renamed)


@pytest.mark.long
def test_a_field_that_was_only_read_keeps_its_default(db):
    running(db, table())
    assert first().get(db, 1).plan == "free"
    assert_refused(db, second(), "t.plan", "its default was 'free'")
    assert table(plan=(str, "free"), age=(int, 0)).get(db, 1).plan == "free"
    assert_refused(db, second(), "t.plan", "its default was 'free'")
    accept(db, [second()], ["t.plan"])
    assert second().get(db, 1).plan == "trial"
    assert again(db, first()).get(db, 1).plan == "free"


@pytest.mark.long(after=1)
@pytest.mark.parametrize("applies", [False, True])
def test_the_running_release_and_a_rollback_need_no_review(db, applies):
    old, new = aged(db, first()), second()
    accept(db, [new], ["t.plan"])
    running(db, again(db, old))
    running(db, new)
    if applies:
        apply(db, [new])
    for one in (old, new, old):
        running(db, again(db, one))
    # The rollback has not become the release to compare with.
    running(db, table(plan=(str, "trial"), age=(int, 0)))


@pytest.mark.long
def test_a_review_holds_only_for_its_declaration_and_its_steps(db):
    aged(db, table(plan=(str, "free"), age=(int, 0)))
    new = table(plan=(str, "trial"), age=(int, 1))
    accept(db, [new], ["t.plan"])
    assert_refused(db, new, "t.age")
    accept(db, [new], ["t.age"])
    assert_refused(db, table(plan=(str, "gold"), age=(int, 1)), "t.plan")
    running(db, new)
    apply(db, [new])
    assert accept(db, [new], ["t.plan", "t.age"]) == []


@pytest.mark.long
def test_a_team_that_never_applies_is_compared_with_its_last_release(db):
    running(db, table())
    running(db, first())
    assert_refused(db, second(), "t.plan", "its default was 'free'")
    assert_refused(db, table(tier=(str, "free")), "t.tier", "renamed=")
    accept(db, [second()], ["t.plan"])
    running(db, second())
    running(db, table(plan=(str, "trial"), age=(int, 0)))
    running(db, table(age=(int, 0)))
    assert_refused(db, table(age=(int, 0), plan=(str, "")), "t.plan", "its default was 'trial'")


@pytest.mark.long(after=1)
@pytest.mark.parametrize("is_described", [True, False])
@pytest.mark.parametrize(
    "fields",
    [
        {"level": (Literal["low"], "low")},
        {"level": (Literal["low", "high", "top"], "low")},
        {"level": (Literal["low", "high"], "low"), "city": (str, "")},
    ],
)
def test_a_write_of_the_new_release_changes_no_step_of_its_plan(db, fields, is_described):
    if not is_described:
        running(db, table())
    running(db, table(level=(Literal["low", "high"], "low")))
    new = table(**fields)
    steps = plan(db, [new])
    running(db, new)
    assert plan(db, [new]) == steps
    apply(db, [new])
    assert plan(db, [new]) == []


def test_a_default_may_change_if_all_rows_have_the_field(db):
    old, new = running(db, first()), second()
    running(db, new)
    apply(db, [new])
    running(db, again(db, old))


@pytest.mark.long
def test_a_program_that_only_reads_stays_in_and_changes_no_comparison(db):
    aged(db, first())
    report = table(plan=(str, "free"), total=(int, 0))
    assert report.get(db, 1) == report.cls(1)
    running(db, table(plan=(str, "free"), age=(int, 0)))
    new = table(plan=(str, "trial"), age=(int, 0))
    accept(db, [new], ["t.plan"])
    apply(db, [new])
    assert again(db, report).get(db, 1) == report.cls(1)


def test_a_reader_with_the_class_of_the_writers_writes_nothing_and_asks_once(db, monkeypatch):
    one = running(db, first())
    restart(db)
    before = list(db.snapshot().scan(b"", b"\xff"))
    assert one.get(db, 1) == one.cls(1)
    assert list(db.snapshot().scan(b"", b"\xff")) == before

    running(db, one)
    monkeypatch.delattr(type(rules_of(catalog_of(one)).admission), "review")
    monkeypatch.delattr(type(rules_of(catalog_of(one)).admission), "_edit")
    assert running(db, one).select().all(db) == [one.cls(1)]


@pytest.mark.long
def test_an_upgrade_of_python_locks_out_neither_release(db, monkeypatch):
    running(db, trimming())
    accept(db, [lowering()], ["t"])
    apply(db, [running(db, lowering())])
    upgrade_python(monkeypatch)
    for release in (lowering, trimming):
        restart(db)
        running(db, release())


@pytest.mark.long
def test_a_rollback_may_also_upgrade_python(db, monkeypatch):
    aged(db, trimming())
    new = table(name=(str, "?"))
    accept(db, [new], ["t", "t.name"])
    apply(db, [running(db, new)])
    upgrade_python(monkeypatch)
    running(db, trimming())
    assert_refused(db, table(name=(str, "!")), "t.name")


class Settings:
    longest = 10


def test_a_setting_that_a_validator_reads_may_change(db, monkeypatch):
    def release():
        @dataclass
        class Row:
            id: int

            def __post_init__(self):
                assert self.id < Settings.longest

        return table(Row)

    old = running(db, release())
    monkeypatch.setattr(Settings, "longest", 20)
    assert release().description != old.description
    running(db, release())


def test_plan_tells_of_a_refusal_also_with_strict_false(db):
    plain = db.with_options(strict=False)
    running(plain, table(mail=(str, "")))
    new = table(email=(str, ""))
    assert [(step.action, step.is_refused) for step in plan(plain, [new])] == [("unsafe", True), ("describe", False)]
    assert [(step.action, step.is_refused) for step in plan(db, [new])] == [("unsafe", True), ("describe", False)]


def test_plan_lists_a_declaration_that_no_review_can_help(db):
    index = Index("day", name="due", where=lambda row: row.day < datetime.date.today())
    one = table(day=datetime.date, options={"index": [index]})
    assert [(step.action, "reads the clock" in step.reason) for step in plan(db, [one])] == [("unsafe", True)]
    with pytest.raises(SchemaError, match="reads the clock"):
        accept(db, [one], ["t"])


def test_accept_takes_a_change_that_needs_no_review(db):
    assert accept(db, [second()], ["t.plan"]) == []
    running(db, first())
    assert accept(db, [second()], ["t.plan", "t"]) == []
    assert second().get(db, 1).plan == "free"


def test_accept_stores_nothing_if_a_name_is_wrong(db):
    aged(db, first())
    with pytest.raises(pytikv.InvalidArgument, match=r"about 't\.plna': the steps to review are t\.plan"):
        accept(db, [second()], ["t.plan", "t.plna"])
    with pytest.raises(pytikv.InvalidArgument, match="stored rows do not fit"):
        accept(db, [table(plan=int)], ["t.plan"])
    with pytest.raises(pytikv.WrongType, match="list of subjects"):
        accept(db, [second()], "t.plan")
    assert_refused(db, second(), "t.plan")


@ignores_waivers
@pytest.mark.long
def test_the_advice_for_an_upgrade_works(db):
    plain = db.with_options(strict=False)
    old = table(kw=(int, 0), options={"version": 1})
    old.put_many(plain, [old.cls(n, n) for n in range(3)])
    upgrade = {1: Upgrade(lambda row: row | {"watts": row["kw"] * 1000}, changes=["watts"])}
    lazy = table(kw=(int, 0), watts=(int, 0), options={"version": 2, "upgrade": upgrade})
    for call in (lambda: lazy.get(db, 1), lambda: apply(db, [lazy]), lambda: accept(db, [lazy], ["t"])):
        with pytest.raises(SchemaError, match=r"strict=False\. Then remove upgrade=, and keep version=2"):
            call()
    assert [step.action for step in plan(db, [lazy]) if step.is_refused] == ["unsafe"]

    lazy.update(plain, 0, kw=0)
    done = Table("t", lazy.cls, key="id", version=2)
    with pytest.raises(pytikv.model.RowError, match="upgrade"):
        done.get(db, 1)
    apply(plain, [lazy])
    assert [row.watts for row in done.select().all(db)] == [0, 1000, 2000]
    assert not any(step.action == "unsafe" for step in plan(db, [done]))
    running(db, done)


@ignores_waivers
def test_the_advice_for_a_converting_migration_works(db):
    old = table(kw=(int, 0), options={"version": 1})
    old.put_many(db, [old.cls(n, 1) for n in range(4)])
    new, plain = Table("t", old.cls, key="id", version=2), db.with_options(strict=False)

    def convert(row):
        return new.cls(row.id, row.kw * 1000)

    def interrupt(progress):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        new.migrate(plain, convert=convert, batch=2, on_progress=interrupt)
    with pytest.raises(pytikv.InvalidArgument, match=r"was not migrated.*with_options\(strict=False\)"):
        new.migrate(db, convert=convert)
    new.migrate(plain, convert=convert)
    assert [row.kw for row in new.select().all(db)] == [1000] * 4


MODULE = """
import dataclasses
from pytikv.model import Table

@dataclasses.dataclass
class User:
    id: int
    {}: str = ""

users = Table("user", User, key="id")
"""


@pytest.mark.long
def test_the_commands_fail_for_a_refusal(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("mail", "email"):
        (tmp_path / f"with_{name}.py").write_text(MODULE.format(name))
        monkeypatch.setitem(sys.modules, f"with_{name}", None)
        monkeypatch.delitem(sys.modules, f"with_{name}")

    def command(*words, strict=True):
        url = f"embedded://{tmp_path}/store" + ("" if strict else "?strict=false")
        return run("table", *words, "--url", url)

    new = ("--tables", "with_email.py")
    put = ("put", "user", json.dumps({"id": 1}), "--tables", "with_mail.py")
    assert command(*put).code == 0
    for strict in (False, True):
        done = command("plan", "--fail-on", "unsafe", "--accept", "user.email", *new, strict=strict)
        assert (done.code, bool(re.search("refuses? user.email", done.err))) == (1, True)
    assert command("plan", "--json", *new).json_lines()[0]["refused"]
    assert "pytikv table accept user.email" in command("get", "user", "1", *new).err

    assert command("accept", "user.other", *new).code != 0
    step = command("accept", "user.email", "--json", *new).json()
    assert (step["name"], step["accepted"]) == ("email", True)
    assert command("plan", "--fail-on", "note", *new).code == 0
    assert command("get", "user", "1", *new).code == 0
