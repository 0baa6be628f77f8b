"""A table opens with the class that wrote it last under pytikv 0.6, although an older one is described."""

import enum
import json
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from pytikv.client.handover import put_all
from pytikv.model import SchemaError, Sequence
from tests.model.binding.automatic import changed_0_6
from tests.model.binding.automatic.changed_0_6 import RELEASES, made_by, plans, staff
from tests.model.binding.automatic.tables import dicts, pairs, record, table


@pytest.fixture(autouse=True)
def sample(db):
    stored = json.loads(Path(changed_0_6.__file__).with_suffix(".json").read_text())
    db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items()}))


FIRST_ROWS = {
    "ids": {"stars": 1.0},
    "wider": {"count": 0},
    "expiry": {"until": None},
    "staff": {"members": [{"role": 1}]},
    "list": {"count": 0, "tags": ["a"]},
    "nested": {"count": 0, "home": {"floor": 0, "keys": ["a"]}},
}


@pytest.mark.parametrize("name", FIRST_ROWS)
def test_the_last_class_reads_and_writes_every_row(db, name):
    _, one = RELEASES[name]()
    expected = [{"id": key, **FIRST_ROWS[name]} for key in (1, 2, 3)]
    assert dicts(db, one) == expected[:2]
    one.put(db, one.cls(3))
    assert dicts(db, one) == expected
    assert one.check(db).problems == []


def test_a_row_that_lacks_a_computed_field_stays_writable(db):
    _, one = RELEASES["token"]()
    one.put(db, one.cls(3))
    assert one.check(db).problems == []
    assert one.update(db, 1, count=5) == one.get(db, 1)


@pytest.mark.parametrize("name", ["narrower", "type"])
def test_only_a_migration_gives_a_field_a_type_that_another_class_exceeds(db, migrations, name):
    _, one = RELEASES[name]()
    before = pairs(db)
    assert len(dicts(db, one)) == 2
    with pytest.raises(SchemaError, match=r"allows fewer values than .*, its stored type: first write with a class"):
        one.put(db, one.cls(3))
    assert pairs(db) == before
    migrations.make([one], "initial")
    migrations.apply(db)
    one.put(db, one.cls(3))


def test_a_class_with_a_tighter_constraint_stores_no_schema(db):
    script = table("ids", stars=(Annotated[float, msgspec.Meta(ge=0.75)], 1.0), options={"ids": Sequence("ids")})
    with pytest.raises(SchemaError, match="'stars' allows fewer values"):
        script.delete(db, 1)


@pytest.mark.parametrize("name", ["wider", "staff", "expiry", "revision"])
def test_a_script_with_the_first_class_stores_no_schema_that_would_stop_the_last(db, name):
    first, last = RELEASES[name]()
    with pytest.raises(SchemaError, match="first write with a class that declares it"):
        first.delete(db, 1)
    assert last.delete(db, 1)
    # The first class of "expiry" has all fields, so it would contradict the stored expiry.
    if name != "expiry":
        first.put(db, first.cls(3))


@pytest.mark.parametrize("name", ["Member", "Renamed"])
def test_a_renumbered_enumeration_in_a_nested_record_is_refused(db, name):
    with pytest.raises(SchemaError, match=r"'members\.role'.*editor has moved from 2 to 3"):
        staff("guest", "admin", "editor", name=name).get(db, 1)


def test_another_name_for_a_stored_number_needs_a_migration(db, migrations):
    renamed = staff("guest", "author", "admin")
    for call in (renamed.get, renamed.delete):
        with pytest.raises(SchemaError, match=r"'members\.role' renames .*2 is editor in .*, and not author"):
            call(db, 1)
    migrations.make([staff("guest", "editor", "admin")], "initial")
    migrations.apply(db)
    migrations.finish(db)
    migrations.make([renamed], "rename")
    migrations.apply(db)
    renamed.put(db, renamed.get(db, 1))


def test_a_member_may_be_renamed_if_its_old_name_stays_as_an_alias(db):
    role = enum.IntEnum("Role", {"guest": 1, "author": 2, "editor": 2, "admin": 3})
    member = record("Member", role=(role, role.guest))
    one = table("staff", members=made_by(list[member], lambda: [member()]))
    one.put(db, one.get(db, 1))


@pytest.mark.parametrize("default", ["free", "pro"])
def test_a_migration_chooses_among_the_defaults_that_a_field_has_had(db, migrations, default):
    one = plans(default)
    assert one.get(db, 1).plan == default
    with pytest.raises(SchemaError, match="classes with different defaults for the field 'plan'"):
        one.delete(db, 1)
    migrations.make([one], "initial")
    migrations.apply(db)
    assert [row["plan"] for row in dicts(db, plans("other"))] == [default, "free", "pro"]


@pytest.mark.parametrize("name", ["no field", "no revision"])
def test_what_was_removed_is_declared_again_and_then_removed_by_a_migration(db, migrations, name):
    first, last = RELEASES[name]()
    rows = dicts(db, last)
    with pytest.raises(SchemaError, match="declare it again, and remove it later with a migration"):
        last.delete(db, 1)
    first.put(db, first.cls(3))
    migrations.make([first], "initial", from_store=db)
    migrations.apply(db, stopped=True)
    migrations.make([last], "remove", drops=["no-field.fax"] if name == "no field" else [])
    migrations.apply(db, stopped=True)
    last.delete(db, 3)
    assert dicts(db, last) == rows


def test_a_removed_expiry_does_not_return(db, migrations):
    _, one = RELEASES["no expiry"]()
    rows = dicts(db, one)
    with pytest.raises(SchemaError, match="If it was removed, run pytikv schema make initial and"):
        one.delete(db, 1)
    migrations.make([one], "initial")
    with pytest.raises(SchemaError, match=r"call table.drop_index\(db, 'until'\)"):
        migrations.apply(db)
    one.drop_index(db, "until")
    migrations.apply(db)
    one.put(db, one.get(db, 1))
    assert dicts(db, one) == rows
