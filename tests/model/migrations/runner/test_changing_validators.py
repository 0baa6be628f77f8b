"""`apply` refuses a release whose validators change indexed values, unless that would stop a replica or a repair."""

import gc
import weakref
from typing import Annotated

import pydantic
import pytest

from pytikv.model import RowError, SchemaError, Table, UniqueViolation
from tests.model.binding.stores import model
from tests.model.migrations.runner.shop import ORDER, USER, User, pairs, users

LOWER = "def lower(row): return {'email': row['email'].lower()}"
BACKFILL = 'Backfill("user", lower)'
AGE = 'AddField("user", "age", int, missing=0)'
Lowered = Annotated[str, pydantic.AfterValidator(str.lower)]


@pytest.fixture
def lowering(folder, db, monkeypatch):
    """Store a row that the validator changes. Return a function that declares a table with the validator."""
    monkeypatch.setattr("pytikv.model.references.relations._declared", weakref.WeakValueDictionary())
    folder.write(1, USER % ', unique=["email"]').apply(db)
    users().put_many(db, [User(1, "bob"), User(2, "Ann")])

    def declare(index=(), **fields):
        return Table("user", model("User", id=int, email=Lowered, **fields), key="id", unique=["email"], index=index)

    return declare


@pytest.mark.parametrize(
    ("before", "after", "fields"),
    [(AGE, "", {"age": (int, 0)}), (ORDER % "", "", {}), ("", 'DropField("user", "credit")', {})],
)
def test_apply_refuses_before_its_first_change_and_the_advice_works(folder, db, lowering, before, after, fields):
    new, stored = lowering(**fields), pairs(db)
    folder.write(2, before, after)
    for dry_run in (True, False):
        with pytest.raises(SchemaError, match=r"(?s)not applied.*index 'email'.*Backfill"):
            folder.apply(db, dry_run=dry_run)
    assert pairs(db) == stored

    folder.write(3, BACKFILL, "", LOWER).apply(db)
    assert new.by(db, email="ann").id == 2
    with pytest.raises(UniqueViolation):
        new.insert(db, new.cls(id=3, email="ANN"))


def test_a_replica_starts_if_there_are_no_steps_to_apply(folder, db, lowering, caplog):
    folder.write(2, AGE, 'DropField("user", "credit")').apply(db)
    new = lowering()
    assert folder.apply(db) == []
    assert "miss a row" in caplog.text
    folder.write(3).apply(db)
    folder.finish(db)
    with pytest.raises(RowError, match="Backfill"):
        new.get(db, 2)


def test_a_backfill_that_waits_for_finish_counts(folder, db, lowering):
    new = lowering()
    folder.write(2, AGE, BACKFILL, LOWER).deploy(db)
    assert new.get(db, 2).email == "ann"


def test_a_backfill_of_another_table_does_not_count(folder, db, lowering):
    _new = lowering()
    with pytest.raises(SchemaError, match="Backfill"):
        folder.write(2, ORDER % "" + ', Backfill("order", same)', "", "def same(row): return None").apply(db)


def test_an_interrupted_apply_continues_after_its_backfill(folder, db, lowering):
    def interrupt(step, progress):
        if "Backfill" not in step.description and "backfill" not in step.description:
            raise InterruptedError

    _new = lowering()
    folder.write(2, f'{BACKFILL}, AddIndex("user", "credit")', "", LOWER)
    with pytest.raises(InterruptedError):
        folder.apply(db, on_progress=interrupt)
    assert users().get(db, 2).email == "ann"
    users().put(db, User(3, "Cid"))
    assert folder.apply(db)


def test_without_strict_apply_warns(folder, db, lowering):
    _new = lowering()
    with pytest.warns(UserWarning, match="Backfill"):
        assert folder.write(2, AGE).apply(db.with_options(strict=False))


def test_a_changed_key_is_refused_until_the_validator_is_removed(folder, db, lowering):
    new = Table("user", model("User", id=Annotated[int, pydantic.AfterValidator(lambda id: min(id, 1))]), key="id")
    with pytest.raises(SchemaError, match="remove the validator from the key"):
        folder.write(2, AGE).apply(db)
    del new
    gc.collect()
    assert folder.apply(db)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_the_first_migration_of_a_table_that_has_rows(folder, db, monkeypatch, is_stopped):
    monkeypatch.setattr("pytikv.model.references.relations._declared", weakref.WeakValueDictionary())
    users(unique=["email"]).put(db, User(1, "Ann"))
    new = Table("user", model("User", id=int, email=Lowered), key="id", unique=["email"])
    with pytest.raises(SchemaError, match="Backfill"):
        folder.write(1, USER % ', unique=["email"]').apply(db)
    if is_stopped:
        folder.write(2, BACKFILL, "", LOWER).apply(db, stopped=True)
    else:
        folder.write(1, USER % ', unique=["email"]' + f", {BACKFILL}", "", LOWER).deploy(db)
    assert new.by(db, email="ann").id == 1
