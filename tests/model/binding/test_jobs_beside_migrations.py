"""A migration of what a program does not declare never stops that program's jobs, and never falsifies their reports."""

import functools

import pytest

from pytikv.model import Table
from pytikv.model.migrations import RenameField
from pytikv.model.references.cascade import Cascade
from pytikv.model.upkeep.maintenance import Maintenance
from tests.model.binding.stores import PAST, change, dataclass, managed, users
from tests.support.concurrent_migrations import RELEASES, ROWS, clients, deploy, script, tables

__all__ = ["clients"]


def keys_of_items(db):
    schema = tables()[1].schema
    return [key for key, _ in db.snapshot().scan(b"", b"\xff") if schema.is_entry(key)]


@pytest.mark.parametrize("release", RELEASES)
def test_a_sweep_goes_on(clients, tmp_path, release):
    db, operator = clients
    migrate = deploy(operator, tmp_path, release, until=PAST)
    assert script().sweep(db, batch=1, on_progress=lambda _: migrate()).changed == ROWS
    assert not keys_of_items(db)


@pytest.mark.parametrize("release", RELEASES)
def test_a_truncation_goes_on(clients, tmp_path, release):
    db, operator = clients
    migrate = deploy(operator, tmp_path, release)
    assert script().truncate(db, batch=1, on_progress=lambda _: migrate()).changed == ROWS
    assert not keys_of_items(db)


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("options", [{}, {"name": "nightly", "repair": True}], ids=["plain", "named"])
def test_a_check_reports_no_false_problem(clients, tmp_path, release, options):
    db, operator = clients
    migrate = deploy(operator, tmp_path, release)
    report = script().check(db, batch=1, on_progress=lambda _: migrate(), **options)
    assert (report.problems, report.rows) == ([], ROWS)


@pytest.mark.parametrize("options", [{}, {"name": "nightly", "repair": True}], ids=["plain", "named"])
def test_a_check_ignores_an_index_whose_drop_has_begun(clients, tmp_path, monkeypatch, options):
    db, operator = clients
    migrate, remove = deploy(operator, tmp_path, "drop of an index"), Maintenance.remove_index

    async def remove_and_die(*arguments):
        await remove(*arguments)
        raise ZeroDivisionError

    @functools.cache
    def begin_drop():
        with pytest.raises(ZeroDivisionError):
            migrate()

    monkeypatch.setattr(Maintenance, "remove_index", remove_and_die)
    report = script().check(db, batch=1, on_progress=lambda _: begin_drop(), **options)
    assert (report.problems, report.rows) == ([], ROWS)


def test_a_cascade_is_retried_if_the_children_lose_a_field(clients, tmp_path, monkeypatch):
    db, operator = clients
    migrate, search = deploy(operator, tmp_path, "drop of an indexed field"), Cascade._search
    owners = Table("owner", dataclass("Owner", id=int), key="id")

    async def search_and_migrate(*arguments):
        found = await search(*arguments)
        migrate()
        return found

    monkeypatch.setattr(Cascade, "_search", search_and_migrate)
    assert db.run(owners.delete, 1)
    assert not keys_of_items(db)


@pytest.mark.parametrize("condition", [lambda n: n == 1, lambda n: n.in_([1, 2]), lambda n: n > 0])
def test_a_named_job_knows_its_condition_after_a_rename(db, condition):
    def add_one(table, column):
        query = table.select(condition(column)).allow_scan()
        return query.backfill(db, lambda user: {"credit": user.credit + 1}, name="bonus", once=True)

    old = managed(db, users(level=int, credit=int), {"level": 1, "credit": 0})
    add_one(old, old.c.level)
    change(db, old, RenameField("user", "level", "rank"))
    new = users(rank=int, credit=int)
    assert add_one(new, new.c.rank).was_finished
    assert new.get(db, 1).credit == 1
