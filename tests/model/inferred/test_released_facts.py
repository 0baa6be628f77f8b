"""The facts and reviews that version 0.4.0 has stored in a table's catalog and description keep their meaning.

`python -m tests.model.inferred.test_released_facts` wrote `samples-0.4.0` with that version. Do not renew the
samples. Each one comes from the function `write_NAME`.
"""

import pytest

from pytikv.backup import backup, restore
from pytikv.model import accept, apply, plan
from pytikv.model.catalog import leases
from tests.model.inferred.changed_tables import assert_refused, running, table
from tests.support.frozen import freeze, opened
from tests.support.released_classes import Checked, Lowered
from tests.support.sample_paths import FACTS_0_4

TEXT, NUMBER = (str, ""), (int, 0)


@pytest.fixture
def db(request, tmp_path):
    with opened(FACTS_0_4 / f"{request.param}.json", tmp_path) as client:
        yield client


def sample(name):
    return pytest.mark.parametrize("db", [name], indirect=True)


def refused(db, one):
    return sorted({step.name for step in plan(db, [one]) if step.is_refused})


def write_lacking(db):
    """All rows have `name`, but a script has added a row without `quota`."""
    running(db, table(name=TEXT, quota=(int, 3)))
    script = table(name=TEXT)
    script.put(db, script.cls(2))


@sample("lacking")
def test_only_the_default_of_a_field_that_all_rows_have_may_change(db):
    assert table(name=(str, "nobody"), quota=(int, 3)).get(db, 2).name == ""
    assert_refused(db, table(name=TEXT, quota=(int, 5)), "t.quota", "lack the field")


def write_classes(db):
    """A release has written `city` without `apply`, so the description lacks that field."""
    running(db, table(name=TEXT))
    running(db, table(name=TEXT, city=(str, "Oslo")))


@sample("classes")
def test_a_new_class_is_compared_with_one_that_was_never_applied(db):
    assert refused(db, table(name=TEXT, city=(str, "Oslo"), street=TEXT)) == []
    assert_refused(db, table(name=TEXT, city=(str, "Rome")), "t.city", "its default was 'Oslo'")


def write_lineage(db):
    """One service has added `nick` and `bio`. Then `points` was added, perhaps by another service."""
    running(db, table(name=TEXT))
    apply(db, [table(name=TEXT, nick=TEXT, bio=TEXT)])
    apply(db, [whole := table(name=TEXT, nick=TEXT, bio=TEXT, points=NUMBER)])
    running(db, whole, nick="ann", bio="long", points=50)


@sample("lineage")
def test_a_migration_deletes_only_the_field_that_its_own_program_has_removed(db):
    apply(db, [following := table(name=TEXT, bio=TEXT)])
    assert following.migrate(db).changed == 1
    whole = table(name=TEXT, nick=TEXT, bio=TEXT, points=NUMBER)
    assert whole.get(db, 1) == whole.cls(1, bio="long", points=50)


def write_unstored(db):
    """Accepted code changes `name` at each read, and no migration has stored the changed values."""
    running(db, table(name=TEXT), name="Ann")
    accept(db, [table(Lowered)], ["t"])
    apply(db, [table(Lowered)])


@sample("unstored")
def test_accepted_code_may_go_only_when_a_migration_has_stored_its_values(db):
    assert table(Lowered).get(db, 1).name == "ann"
    assert_refused(db, table(Checked), "t", "no longer has the accepted code for name")
    assert table(Lowered).migrate(db).changed == 1
    assert table(Checked).get(db, 1).name == "ann"


def write_reviews(db):
    """Accept a changed default after a backup. Then let a restore delete the table, and make that restore fail."""

    def fail(*_):
        raise InterruptedError

    running(db, table())
    apply(db, [table(tier=(str, "free"))])
    backup(db, "saved", kind="txn")
    accept(db, [table(tier=(str, "trial"))], ["t.tier"])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pytikv.backup.commands.restore.write_catalogs", fail)
        with pytest.raises(InterruptedError):
            restore("saved", db, tables=["t"], replace=True)


@sample("reviews")
def test_a_continued_restore_keeps_the_reviews_of_the_replaced_table(db, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.01)
    restore("saved", db, tables=["t"], replace=True)
    assert refused(db, table(tier=(str, "gold"))) == ["tier"]
    assert table(tier=(str, "trial")).get(db, 1).tier == "trial"


if __name__ == "__main__":
    for write in (write_lacking, write_classes, write_lineage, write_unstored, write_reviews):
        freeze(write, FACTS_0_4)
