"""What `plan`, `apply` and `migrate` know of the rows, indexes and groups that a sample does not show."""

import dataclasses

import pytest

from pytikv.model import Index, SchemaError, Upgrade, apply
from pytikv.model.inferred.changes.trial import Trial
from tests.support.cases import each_value
from tests.support.table_parts import layout_of
from tests.support.user_releases import CENTS, CREDIT, NAME, filled, named, release, warnings
from tests.support.waivers import plan, waived

# --- proofs for the rows outside the sample ---------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_a_default_may_change_once_all_rows_store_the_field(db):
    def with_size(default, version):
        return release(("size", int, default), version=version)

    first = filled(db, release())
    apply(db, [with_size(20, 1)])
    unsafe = [("unsafe", "size", "later")]
    assert warnings(db, with_size(50, 1), sample=4) == warnings(db, with_size(50, 1)) == unsafe
    apply(db, [with_size(20, 2)])
    assert warnings(db, with_size(50, 2), sample=4) == warnings(db, with_size(50, 2)) == []
    first.delete(db, 20)  # a put would keep the field
    first.put(db, first.cls(20))
    assert warnings(db, with_size(50, 2), sample=4) == warnings(db, with_size(50, 2)) == unsafe


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("computed", [0, 1, 2], ids=["outer", "inner", "neither"])
def test_a_row_lacks_the_fields_of_a_record_that_a_computed_default_builds(db, computed):
    def with_days(days, version=1):
        inner = dataclasses.make_dataclass("Inner", [("days", int, days)], namespace={"__post_init__": lambda _: None})
        held = dataclasses.field(default_factory=inner) if computed < 2 else None
        outer = dataclasses.make_dataclass("Outer", [("inner", inner | None, held)])
        return release(("outer", outer, dataclasses.field(default_factory=outer)), version=version)

    empty = dataclasses.make_dataclass("Outer", [])
    filled(db, release(("outer", empty, dataclasses.field(default_factory=empty))) if computed else release(), 2)
    apply(db, [with_days(30)])
    unsafe = [("unsafe", "outer.inner.days", "later" if computed < 2 else "before")]
    # If no row is affected, the change only waits for a review.
    assert warnings(db, with_days(7)) == unsafe
    apply(db, [with_days(30, 2)])
    assert warnings(db, with_days(7, 2)) == []


@pytest.mark.long(on_tikv=True)
@each_value(pytest.mark.parametrize("grouped", [False, True]), pytest.mark.parametrize("write", ["update", "put"]))
def test_a_migration_stores_the_new_name_again_after_a_write_from_before_the_rename(db, write, grouped):
    def of(*names, version):
        return named(*names, version=version, groups={"cold": names[-1:]} if grouped else {})

    first, raised, last = filled(db, of("a", version=1), a="old"), of("a", "b", version=2), of("b", version=2)
    for later in (of("a", "b", version=1), raised):
        apply(db, [later])
    with db.begin() as txn:
        if write == "update":
            first.update(txn, 20, a="new")
        else:
            first.put(txn, dataclasses.replace(first.get(txn, 20), a="new"))
    assert warnings(db, last, sample=4) == [("unsafe", "b", "later")]
    apply(db, [raised], sample=4)
    assert (warnings(db, last, sample=4), last.get(db, 20).b) == ([], "new")


@pytest.mark.long(on_tikv=True)
def test_a_rename_may_go_once_all_rows_have_the_new_name(db):
    filled(db, release(NAME))
    legal = ("legal", str, "")
    renaming = release(legal, renamed={"name": "legal"})
    apply(db, [renaming])
    renaming.put_many(db, [renaming.cls(at) for at in range(40) if at != 20])
    assert warnings(db, release(legal), sample=4) == [("unsafe", "legal", "later")]
    apply(db, [release(legal, renamed={"name": "legal"}, version=2)])
    assert warnings(db, release(legal, version=2), sample=4) == []


SIZE, LEGAL = ("size", int, 20), ("legal", str, "")
NEED_ALL_ROWS = {
    "another default": ([NAME, SIZE], {}, [NAME, ("size", int, 50)]),
    "no rename": ([LEGAL], {"renamed": {"name": "legal"}}, [LEGAL]),
}


@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("keys", ["tuple", "text"]),
    pytest.mark.parametrize(("fields", "options", "later"), NEED_ALL_ROWS.values(), ids=NEED_ALL_ROWS),
)
def test_a_change_is_safe_once_the_advice_of_plan_was_followed(db, fields, options, later, keys):
    filled(db, release(NAME, keys=keys), name="Ann")
    filled(db, release(*fields, keys=keys, **options), 10)
    raised, last = release(*fields, keys=keys, version=2, **options), release(*later, keys=keys, version=2)
    apply(db, [release(*fields, keys=keys, **options)])
    (advice,) = [step.reason for step in plan(db, [last], sample=2) if step.action == "unsafe"]
    if "call migrate" in advice:
        raised.migrate(db)
    apply(db, [raised])
    # Rows with text keys store no version, so only a review can confirm that all have the new name.
    waiting = [("unsafe", "legal", "before")] if keys == "text" and "renamed" in options else []
    assert warnings(db, last, sample=None if "call migrate" in advice else 2) == waiting


def test_plan_does_not_advise_reading_all_rows_if_it_has_seen_one_without_the_field(db):
    filled(db, release())
    apply(db, [release(SIZE)])
    assert "all rows" not in plan(db, [release(("size", int, 50))], sample=None)[0].reason


def test_plan_reads_only_its_sample_and_knows_of_older_rows_outside_it(db, monkeypatch):
    old, new = filled(db, release()), release(version=2)
    apply(db, [new])
    monkeypatch.setattr("pytikv.model.storage.jobs.Walk.look", None)
    seen, look = [], Trial.look
    monkeypatch.setattr(Trial, "look", lambda trial, snapshot, rows: seen.extend(rows) or look(trial, snapshot, rows))
    assert (plan(db, [new], sample=4), len(seen)) == ([], 4)
    old.put(db, old.cls(20))
    assert [step.action for step in plan(db, [new], sample=4)] == ["migrate"]


def test_apply_notes_of_a_small_table_that_no_row_is_older(db):
    filled(db, release(), 1)
    new = filled(db, release(version=2), 1)
    assert [step.action for step in apply(db, [new])] == ["describe"]
    assert plan(db, [filled(db, new)], sample=4) == []


# --- indexes and groups -----------------------------------------------------------------------------------------------


def test_a_build_is_due_early_if_the_old_release_can_maintain_the_index(db):
    filled(db, release(NAME, CREDIT, index=["credit"]))
    indexes = ["name", "cents", Index("name", where=bool, name="some"), "credit"]
    steps = plan(db, [release(NAME, CREDIT, CENTS, index=indexes)])
    times = {step.name: step.when for step in steps if step.action == "build"}
    assert times == {"name": "before", "cents": "after", "some": "after"}


SOME = Index("id", where=bool, name="some")


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize(
    ("options", "others"),
    [
        ({"index": ["name", "credit", SOME], "groups": {"cold": ["cents"]}}, {}),
        ({"index": ["name", "credit"]}, {}),
        ({"index": ["name", Index("credit", covering=["name"]), SOME]}, {"credit": "stopped"}),
    ],
    ids=["moved field", "abandoned index", "changed index"],
)
def test_no_build_is_due_early_if_the_writes_of_the_new_release_harm_the_old_one(db, options, others):
    filled(db, release(NAME, CREDIT, CENTS, index=["credit", SOME]))
    steps = plan(db, [release(NAME, CREDIT, CENTS, **options)])
    assert {step.name: step.when for step in steps if step.action == "build"} == {"name": "after"} | others


UPGRADING = {"version": 2, "upgrade": {1: lambda row: row | {"name": "Ann"}}}


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("options", [{}, UPGRADING], ids=["alone", "with an upgrade"])
def test_a_changed_condition_is_repaired_also_outside_the_sample(db, options):
    filled(db, release(NAME, index=[Index("name", where=lambda row: row.id != 20)]))
    new = release(NAME, index=[Index("name", where=lambda row: row.id != 21)], **options)
    assert set(warnings(db, new, sample=4)) == {("unsafe", "name", "stopped")}

    def interrupt(step, progress):
        raise InterruptedError

    with pytest.raises(InterruptedError):
        apply(db, [new], sample=4, batch=4, on_progress=interrupt)
    assert "repair" in [step.action for step in apply(db, [new], sample=4)]
    assert (new.check(db).is_sound, plan(db, [new])) == (True, [])


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("index", [[], ["name"]], ids=["new", "made unique"])
def test_writers_warn_of_a_unique_index_until_it_is_built(db, caplog, index):
    filled(db, release(NAME, index=index), 1, name="Ann")
    new = release(NAME, unique=["name"], version=2)
    new.migrate(db)
    assert caplog.messages == []
    for key in (1, 2):
        with pytest.raises(SchemaError, match="is not built"):
            new.insert(db, new.cls(key, f"user {key}"))
    (warning,) = caplog.messages
    assert warning.startswith("the unique index 'name' of table 'user' is not built")
    new.build_index(db, "name")
    new.insert(db, new.cls(3, "user 3"))
    assert len(caplog.messages) == 1


def test_migrate_deletes_a_removed_group_and_apply_does_not(db):
    old = filled(db, release(NAME, groups={"cold": ["name"]}), 3, name="Ann")
    apply(db, [release(version=2)])
    assert old.get(db, 1).name == "Ann"
    assert release(version=3).migrate(db).changed == 3
    assert list(db.snapshot().scan(*layout_of(old).group_range())) == []


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("version", [1, 2])
def test_migrate_keeps_a_field_that_no_apply_has_retired(db, version, is_nested):
    def declared(*fields, version):
        line = dataclasses.make_dataclass("Line", [CREDIT, *fields])
        return release(("lines", list[line], dataclasses.field(default_factory=list)), *fields, version=version), line

    (old, line), (new, _) = declared(NAME, version=1), declared(version=version)
    filled(db, old, 3)
    filled(db, new, 2)
    for key in (1, 2):
        old.update(db, key, **({"lines": [line(name="Ann")]} if is_nested else {"name": "Ann"}))
    later, _ = declared(CENTS, version=version)
    later.update(db, 0, cents=5)
    new.migrate(db)
    assert ["Ann" in repr(row) for row in old.get_many(db, [1, 2])] == [True, True]
    assert later.get(db, 0).cents == 5


def test_migrate_without_a_version_deletes_no_group(db):
    old = filled(db, release(NAME, groups={"cold": ["name"]}, version=0), 1, name="Ann")
    release(version=0).migrate(db)
    assert old.get(db, 0).name == "Ann"


def test_an_upgrade_takes_a_text_as_the_name_of_one_field():
    assert Upgrade(dict, changes="cents").changes == {"cents"}
    with pytest.raises(SchemaError, match="names of fields"):
        Upgrade(dict, changes=None)


@waived
def test_migrate_drops_a_group_in_all_rows_but_those_of_a_newer_release(db):
    old = filled(db, release(NAME, groups={"cold": ["name"]}), 3, name="Ann")
    apply(db, [new := filled(db, release(version=2), 1)])
    newer = release(NAME, groups={"cold": ["name"]}, version=3)
    newer.put(db, newer.cls(2, "Bo"))
    new.migrate(db, drop=["name"])
    assert [old.get(db, key).name for key in range(3)] == ["", "", "Bo"]
