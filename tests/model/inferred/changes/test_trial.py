"""What a sample of rows shows about a declaration, and what `plan` and `apply` make of it."""

import dataclasses
import datetime
import itertools
import operator
from typing import Any

import msgspec
import pytest

from pytikv.model import Index, apply
from pytikv.model.inferred.changes.planning import History, plan_of
from pytikv.model.inferred.changes.trial import Sample, Trial
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.place import Place
from tests.support.direct_writes import entry_of, write_pairs, write_row_only
from tests.support.expiry import Login, logins
from tests.support.table_parts import encoded_row
from tests.support.user_releases import CENTS, CREDIT, NAME, edit_catalog, filled, release
from tests.support.waivers import plan, waived


def lower(row):
    row.name = row.name.lower()


LOWER = {"__post_init__": lower}


def tried(db, table, before=None, ready=()):
    """Return the trial and the history of all rows."""
    trial = Trial(table, ready, datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC))
    history = History(table, before and before.description, Memory(), trial.misfits)

    async def look(core):
        async for snapshot, page in Sample(core, table, None).pages():
            history.look(await trial.look(snapshot, page))

    in_client(db, look)
    return trial, history


def steps(db, table, **options):
    return [f"{step.action} {step.name} {step.when}" for step in plan(db, [table], **options) if step.name]


def actions(found):
    return [step.action for step in found]


def forget_description(db):
    write_pairs(db, {Place("user", b"", is_text=False).description_key: None})


# --- the trial --------------------------------------------------------------------------------------------------------


def test_only_rows_below_the_version_are_older_and_only_some_entries_are_upgraded(db):
    filled(db, release(NAME, CENTS, index=["name", "cents"]), 1)
    assert [tried(db, release(version=version))[0].has_older_rows for version in range(3)] == [False, False, True]
    new = release(NAME, CENTS, index=["name", "cents"], version=2, upgrade={1: lambda row: row | {"cents": 1}})
    trial, _ = tried(db, new, ready=["name", "cents"])
    assert (trial.upgraded_indexes, trial.wrong_entries.found(1)) == ({"cents"}, [])


def test_the_fields_that_a_class_changes_count_in_unbuilt_indexes_of_rows_without_an_upgrade(db):
    filled(db, release(NAME, CENTS), 1, name="Ann")
    upgraded = {"version": 2, "upgrade": {1: dict}}
    for ready, options, wanted in [([], {}, {"name"}), (["name"], {}, set()), ([], upgraded, set())]:
        table = release(NAME, CENTS, members=LOWER, index=["name", "cents"], **options)
        assert tried(db, table, ready=ready)[0].changed_fields == wanted


@pytest.mark.parametrize("memory_bytes", [0, 200, 1 << 20])
def test_duplicates_count_among_any_number_of_live_values(db, monkeypatch, memory_bytes):
    monkeypatch.setattr("pytikv.transfer.large.MEMORY_BYTES", memory_bytes)
    past = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
    logins(unique=[]).put_many(db, [Login(0, "a"), Login(1, "a", past), Login(2, "b"), Login(3, "b")])
    ((_, reason),) = tried(db, logins())[0].misfits.found(4)
    assert reason == "1 of 4 rows read repeat a value of this unique index, for example: the rows 2 and 3 have 'b'"


def test_a_row_outside_a_partial_index_may_share_a_value_but_not_own_its_entry(db):
    table = release(NAME, CENTS, unique=[Index("name", where=operator.attrgetter("cents"))])
    table.put_many(db, [table.cls(0, "Ann", 0), table.cls(1, "Ann", 1)])
    assert steps(db, table) == []
    write_row_only(db, table, 1, "Ann", 0)
    assert steps(db, table) == ["repair name after"]


def test_no_migration_is_due_while_a_version_cannot_be_read(db):
    row = encoded_row(old := filled(db, release(), 2), old.cls(1))
    for value, is_due in [(row.puts[row.row_key][:-1], True), (b"\x01\xff", False)]:
        write_pairs(db, {row.row_key: value})
        found = plan(db, [release(NAME, version=2)])
        assert (found[0].action, found[0].name, "migrate" in actions(found)) == ("unsafe", "", is_due)


# --- the history ------------------------------------------------------------------------------------------------------


def test_the_history_has_the_stored_and_the_lacking_fields_at_any_depth(db):
    before, after = (dataclasses.make_dataclass("Home", fields) for fields in ([NAME], [NAME, CENTS]))
    old = filled(db, release(("home", before)), 1, home=before())
    _, history = tried(db, release(("home", after), CREDIT, ("note", str | msgspec.UnsetType, "")), old)
    assert history.present == {("", "id"), ("", "home"), ("Home", "name")}
    assert history.lacking == {("", "credit"), ("", "note"), ("Home", "cents")}
    assert (history.unconverted, history.converted) == ({"credit"}, None)


def test_the_history_collects_what_only_the_new_upgrades_change_in_any_row(db):
    old = filled(db, release(version=0), 2)
    upgrade = {0: lambda row: row | [{"name": "Ann"}, {"cents": 1}][row["id"]]}
    new = release(NAME, CENTS, upgrade=upgrade)
    assert tried(db, new, old)[1].converted == {"name", "cents"}
    assert tried(db, release(NAME, CENTS, CREDIT, upgrade=upgrade), new)[1].converted is None


def test_an_upgrade_converts_a_default_in_place_if_the_field_was_always_there(db):
    filled(db, release(CENTS, version=0), 1)
    assert steps(db, release(CENTS, upgrade={0: lambda row: row | {"cents": 5}})) == ["unsafe cents stopped"]


def test_an_upgrade_that_nests_or_unwraps_a_value_converts_it_in_place(db):
    for stored, converted in [({"a": 1}, 1), (1, {"a": 1}), ([1], 1), ("a", ["a"])]:
        old = filled(db, release(("value", Any)), 1, value=stored)
        new = release(("value", Any), version=2, upgrade={1: lambda row, value=converted: row | {"value": value}})
        assert [name for name, _ in tried(db, new, old)[1].in_place.found(1)] == ["value"]


def test_a_field_moves_only_if_rows_have_it_and_none_in_its_group(db):
    filled(db, release(NAME), 2)
    new = release(NAME, CENTS, groups={"large": ["name", "cents"]})
    assert tried(db, new)[1].moved_fields() == [("name", "large")]
    filled(db, new, 1)
    assert tried(db, new)[1].moved_fields() == []


def test_an_upgrade_needs_no_dropped_group_for_a_random_value_or_if_it_refuses_the_group(db):
    filled(db, release(NAME, groups={"large": ["name"]}), 1)
    numbers = itertools.count()
    for upgrade in (lambda row: row | {"cents": next(numbers)}, lambda row: row | {"cents": int(row.get("name", 0))}):
        assert not [
            step for step in plan(db, [release(CENTS, version=2, upgrade={1: upgrade})]) if "group" in step.reason
        ]


# --- the steps --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["index", "unique"])
def test_a_new_validator_is_unsafe_for_its_index_and_only_a_note_without_a_description(db, kind):
    filled(db, release(NAME, CENTS, **{kind: ["name"]}), 1, name="Ann")
    new = release(NAME, CENTS, members=LOWER, **{kind: ["name"]})
    unsafe = [step for step in plan(db, [new]) if step.action == "unsafe"]
    assert {step.subject for step in unsafe} == {"user", "user.name"}
    assert any(step.reason.endswith("duplicates can get in") for step in unsafe) == (kind == "unique")
    forget_description(db)
    assert steps(db, new) == ["note name before", "repair name after"]


def test_a_lost_entry_of_a_plain_index_is_not_blamed_on_a_new_release(db):
    table = filled(db, release(index=["id"]), 1)
    write_pairs(db, {entry_of(table, 0).key: None})
    assert steps(db, release(NAME, index=["id"])) == ["repair id after"]


@pytest.mark.long(on_tikv=True)
def test_an_index_is_built_early_only_over_flat_fields_that_stay_as_they_are(db):
    tags = ("tags", list[str] | None, None)
    filled(db, release(NAME, tags), 1)
    for field, index, options, when in [
        (NAME, Index("id", covering=["name"]), {"version": 2}, "before"),
        (NAME, Index("id"), {"upgrade": {0: dict}}, "before"),
        (NAME, Index("id"), {"version": 2, "upgrade": {1: dict}}, "after"),
        (NAME, Index("id", covering=["tags"]), {}, "after"),
        (NAME, Index("id", where=bool), {}, "after"),
        (("name", str | None, ""), Index("name"), {}, "after"),
        (("legal", str, ""), Index("legal"), {"renamed": {"name": "legal"}}, "after"),
    ]:
        assert steps(db, release(field, tags, index=[index], **options))[-1].split()[::2] == ["build", when]


def test_an_index_over_all_fields_is_built_early_unless_the_release_before_declares_it(db):
    plain, indexed = filled(db, release(), 1), release(index=["id"])
    assert steps(db, indexed) == ["build id before"]
    apply(db, [indexed])
    plain.drop_index(db, "id")
    assert steps(db, indexed) == ["build id after"]


def test_only_apply_finds_an_older_row_that_left_no_trace_outside_the_sample(db):
    table = filled(db, release(version=2), 3)
    assert apply(db, [table], sample=2) == []
    write_row_only(db, release(), 1)
    assert (plan(db, [table], sample=2), actions(apply(db, [table], sample=2))) == ([], ["migrate"])


def test_rows_with_text_keys_never_wait_for_a_migration(db):
    assert plan(db, [filled(db, release(keys="text"), 3)], sample=2) == []


@waived
def test_apply_adds_the_mark_of_the_newest_version_and_keeps_undeclared_groups(db):
    old = filled(db, release(NAME, groups={"large": ["name"]}, version=2, upgrade={0: dict}), 1, name="Ann")
    edit_catalog(db, old, lambda row: row["versions"].pop("2"))
    new = release(version=2, upgrade={0: dict})
    assert in_client(db, plan_of, new, None, None).lacks_mark
    assert actions(apply(db, [new])) == ["describe"]
    assert (in_client(db, plan_of, new, None, None).lacks_mark, old.get(db, 0).name) == (False, "Ann")


@waived
def test_a_proof_of_plan_reads_only_its_sample_and_that_of_apply_all_rows(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.inferred.catalog.comparisons.FIRST_ROWS", 1)
    filled(db, release(NAME), 3)
    new = release(("name", bytes, b""))
    assert ["would misread" in plan(db, [new], sample=size)[0].reason for size in (2, 3, None)] == [True, False, False]
    assert actions(apply(db, [new], sample=2)) == ["describe"]


@waived
def test_an_empty_table_needs_no_migration_for_an_index_that_an_upgrade_may_change(db):
    assert plan(db, [release(NAME, index=["name"], upgrade={0: dict})]) == []
