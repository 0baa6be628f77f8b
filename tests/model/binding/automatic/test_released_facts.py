"""The reviews, facts and references that versions 0.3.0 and 0.4.0 have stored keep their meaning.

Those versions wrote `released_sample.json` and `samples-0.4.0`. Do not renew them.
"""

import datetime
import json

import pytest

from pytikv.backup import restore
from pytikv.client.handover import put_all
from pytikv.model import ReferenceViolation, SchemaError, Table
from pytikv.model.schema.catalog import leases
from tests.model.binding.automatic.tables import table
from tests.support.deployments import deploy
from tests.support.frozen import opened
from tests.support.released_classes import Lowered, release
from tests.support.sample_paths import FACTS_0_4, REVIEWS_0_3

TEXT, NUMBER = (str, ""), (int, 0)


@pytest.fixture
def db_0_3(db):
    """The default of `plan` was "free", "trial" and "gold" in turn. A release with "reviewed" was accepted."""
    pairs = json.loads(REVIEWS_0_3.read_text())
    db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()}))
    return db


@pytest.mark.parametrize("tier", ["free", "trial", "gold", "reviewed"])
def test_each_release_opens_the_table_at_once_or_after_the_advised_migration(db_0_3, migrations, tier):
    teams, members = release(tier)
    if tier != "free":
        with pytest.raises(SchemaError, match="give the field missing='free' in the migration"):
            teams.get(db_0_3, 1)
        path = migrations.make([teams, members], "initial")
        path.write_text(path.read_text().replace(f'"{tier}"', '"free"'))
        migrations.apply(db_0_3)
    assert teams.update(db_0_3, 1, name="larks") == teams.cls(1, "larks", "free")


def test_the_reference_holds_for_a_program_that_declares_only_the_parent(db_0_3):
    teams, members = release("free")
    assert members.get(db_0_3, 1).saved.date() == datetime.date(2020, 1, 1)
    with pytest.raises(ReferenceViolation):
        Table("sample_team", teams.cls, key="id").delete(db_0_3, 1)


@pytest.fixture
def db_0_4(request, tmp_path):
    with opened(FACTS_0_4 / f"{request.param}.json", tmp_path) as client:
        yield client


def sample(name):
    return pytest.mark.parametrize("db_0_4", [name], indirect=True)


@sample("lacking")
def test_only_the_default_of_a_field_that_all_rows_have_may_change(db_0_4):
    """All rows have `name`, but a script has added the row 2 without `quota`."""
    assert table(name=(str, "nobody"), quota=(int, 3)).get(db_0_4, 2).name == ""
    with pytest.raises(SchemaError, match="the default of the field 'quota' has changed"):
        table(name=TEXT, quota=(int, 5)).get(db_0_4, 2)


@sample("classes")
def test_a_new_class_is_compared_with_one_that_the_description_lacks(db_0_4):
    """A release has written `city`, which only the facts record."""
    with pytest.raises(SchemaError, match="missing='Oslo'"):
        table(name=TEXT, city=(str, "Rome")).get(db_0_4, 1)
    wider = table(name=TEXT, city=(str, "Oslo"), street=TEXT)
    assert wider.update(db_0_4, 1, street="High") == wider.cls(1, "", "Oslo", "High")


@sample("lineage")
def test_a_smaller_class_deletes_no_field_of_another_service(db_0_4):
    """One service has added `nick` and `bio`. Then `points` was added, perhaps by another service."""
    smaller, whole = table(name=TEXT, bio=TEXT), table(name=TEXT, nick=TEXT, bio=TEXT, points=NUMBER)
    with pytest.raises(SchemaError, match="first write with a class that declares it"):
        smaller.put(db_0_4, smaller.cls(1))
    whole.update(db_0_4, 1, name="a")
    smaller.put(db_0_4, smaller.cls(1, "b", "short"))
    assert whole.get(db_0_4, 1) == whole.cls(1, "b", "ann", "short", 50)


@sample("unstored")
def test_accepted_code_changes_the_values_that_it_reads_until_a_write_stores_them(db_0_4, migrations):
    """The row has the name "Ann", which an accepted `__post_init__` lowers at each read."""
    lowered = Table("t", Lowered, key="id")
    assert lowered.get(db_0_4, 1).name == "ann"
    deploy(db_0_4, migrations, [lowered])
    lowered.put(db_0_4, lowered.get(db_0_4, 1))
    assert table(name=TEXT).get(db_0_4, 1).name == "ann"


@sample("reviews")
def test_a_restore_that_has_saved_the_reviews_of_the_replaced_table_is_continued(db_0_4, monkeypatch):
    """A changed default was accepted after a backup. Then a restore deleted the table, and failed."""
    monkeypatch.setattr(leases, "LEASE_S", 0.01)
    restore("saved", db_0_4, tables=["t"], replace=True)
    assert table(tier=(str, "free")).get(db_0_4, 1).tier == "free"
    with pytest.raises(SchemaError, match="missing='free'"):
        table(tier=(str, "gold")).get(db_0_4, 1)
