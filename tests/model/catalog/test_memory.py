"""A table remembers the names, upgrades and migrations of all its releases."""

import dataclasses
import enum
import itertools
import uuid

import pydantic
import pytest

from pytikv.model import Index, RowError, Table, Upgrade, apply
from pytikv.model.inferred.description.differences import differences
from tests.support.cases import each_value
from tests.support.user_releases import CENTS, CREDIT, NAME, edit_catalog, filled, named, release, warnings
from tests.support.waivers import plan, waived

TO_CENTS = {1: Upgrade(lambda row: row | {"cents": round(row["credit"] * 100)}, changes=["cents"])}


# --- names ------------------------------------------------------------------------------------------------------------

UNSAFE_NAME = [("unsafe", "name", "before")]


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("renamed", [{}, {"name": "legal"}], ids=["removed", "renamed"])
def test_a_name_stays_retired_through_later_releases(db, renamed):
    filled(db, release(NAME), name="Ann")
    legal = ("legal", str, "")
    apply(db, [release(legal, renamed=renamed)])
    assert [one for one in warnings(db, release(legal, NAME)) if one[1] != "legal"] == UNSAFE_NAME
    release(legal, renamed=renamed, version=2).migrate(db)
    for later in (release(legal, version=2), release(legal, CREDIT, version=2)):
        apply(db, [later])
    assert warnings(db, release(legal, CREDIT, NAME, version=2)) == UNSAFE_NAME
    assert warnings(db, release(legal, CREDIT, ("other", str, ""), version=2)) == []


def test_a_rename_does_not_revive_a_retired_name(db):
    filled(db, release(NAME), name="Ann")
    apply(db, [release()])
    assert warnings(db, release(("title", str, ""), renamed={"name": "title"})) == [("unsafe", "title", "before")]


def test_a_nested_name_stays_retired_if_its_class_is_renamed(db):
    def with_home(name, *fields):
        return release(("home", dataclasses.make_dataclass(name, [("city", str), *fields]) | None, None))

    filled(db, with_home("Address", NAME))
    for later in (with_home("Address"), with_home("Place")):
        apply(db, [later])
    assert warnings(db, with_home("Home", NAME)) == [("unsafe", "home.name", "before")]


def test_a_field_that_was_never_described_is_retired_too(db):
    filled(db, release())
    assert warnings(db, filled(db, release(NAME), name="Ann")) == []
    apply(db, [release(CREDIT)])
    assert warnings(db, release(CREDIT, NAME)) == UNSAFE_NAME


def test_the_sample_shows_a_field_that_was_removed_before_tables_had_a_memory(db):
    table = filled(db, release(NAME), name="Ann")
    apply(db, [release()])
    edit_catalog(db, table, lambda row: row.pop("memory"))
    assert warnings(db, release(NAME)) == [("note", "name", "before")]


def test_a_declared_rename_is_no_reuse_before_and_after_its_first_write(db):
    old = filled(db, release(NAME), name="Ann")
    new = release(("legal", str, ""), renamed={"name": "legal"})
    assert warnings(db, new) == warnings(db, filled(db, new)) == []
    apply(db, [new])
    assert warnings(db, old) == []


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("applied", ["", "2", "1", "21", "211"])
@pytest.mark.parametrize("later", ["RETURNED", "LOST"])
def test_the_value_of_an_abandoned_member_keeps_its_meaning(db, applied, later):
    def with_members(*names):
        status = enum.Enum("Status", ["NEW", *names])
        return status, release(("status", status, status.NEW))

    (_, first), (status, second) = with_members(), with_members("RETURNED")
    filled(db, first, 10)
    second.update(db, 5, status=status.RETURNED)
    for number in applied:
        apply(db, [first if number == "1" else second], sample=2)
    _, third = with_members(later)
    reasons = [step.reason for step in plan(db, [third], sample=2) if step.action == "unsafe"]
    assert any("2 was RETURNED and is now" in reason for reason in reasons) == (later == "LOST")
    apply(db, [third])
    assert plan(db, [third]) == []


# --- renames ----------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_the_old_name_may_stay_as_a_property_for_good(db):
    filled(db, release(NAME, unique=["name"]), 1, name="Ann")
    options = {"members": {"name": property(lambda row: row.legal)}, "unique": [Index("legal", name="name")]}
    renamed = {"renamed": {"name": "legal"}}
    for later in (renamed, renamed | {"version": 2}, {"version": 2}):
        table = release(("legal", str, ""), **options, **later)
        assert (table.by(db, legal="Ann").name, warnings(db, table)) == ("Ann", [])
        assert "build" not in [step.action for step in apply(db, [table])]


LATER_NAMES = [names for count in (1, 2, 3) for names in itertools.permutations("abc", count) if names != ("c",)]


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("sample", [2, None])
@pytest.mark.parametrize("writers", ["a", "ba", "b"])
def test_any_later_list_of_names_is_unsafe_or_reads_the_same_values(db, writers, sample):
    releases = {"a": filled(db, named("a"), 5), "b": named("a", "b")}
    apply(db, [releases["b"]])
    for key in (0, 4):
        releases["b"].update(db, key, b="")
    for key, name in itertools.product((1, 2, 3), writers):
        releases[name].update(db, key, **{name: f"by {name}"})
    wanted = [row.b for row in releases["b"].select().iter(db)]

    for names in LATER_NAMES:
        later = named(*names)
        is_right = [getattr(row, names[-1]) for row in later.select().iter(db)] == wanted
        is_unsafe = "unsafe" in [action for action, _, _ in warnings(db, later, sample=sample)]
        assert is_right or is_unsafe, names
        assert not is_unsafe or names not in [("a",), ("a", "b"), ("a", "b", "c")]


def test_a_rename_does_not_take_over_a_field_that_exists(db):
    legal = ("legal", str, "")
    filled(db, release(NAME, legal), name="Ann", legal="Anna")
    assert warnings(db, release(legal, renamed={"name": "legal"})) == [("unsafe", "legal", "before")]


def test_a_class_with_extra_fields_must_keep_its_rename(db):
    cls = pydantic.create_model("User", id=int, legal=(str, ""), __config__={"extra": "allow"})
    Table("user", cls, key="id", renamed={"name": "legal"}).put(db, cls(id=1, legal="Ann"))
    assert warnings(db, Table("user", cls, key="id")) == [("unsafe", "legal", "later")]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("unique", [False, True])
def test_a_migration_stores_the_new_name_in_covering_entries(db, unique):
    def covered(*names, version):
        index = Index("id", covering=names[-1:], unique=unique, name="cover")
        return named(*names, index=[index], version=version)

    first, second, last = covered("a", version=1), covered("a", "b", version=1), covered("b", version=2)
    first.put_many(db, [first.cls(key, "Ann") for key in range(3)])
    apply(db, [second])
    second.put_many(db, second.select().all(db))
    assert warnings(db, last) == [("unsafe", "b", "later")]

    raised = covered("a", "b", version=2)
    raised.put(db, raised.get(db, 0))
    apply(db, [raised], batch=2)
    assert (raised.check(db).is_sound, warnings(db, last)) == (True, [])
    assert last.select().using("cover").only("b").all(db) == [{"b": "Ann"}] * 3
    assert last.check(db).problems == []


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("source", ["name", "legal"])
@pytest.mark.parametrize("target", ["name", "legal"])
def test_an_upgrade_sees_a_renamed_field_as_readers_do(db, source, target):
    old, legal = filled(db, release(NAME), 2, name="ann"), ("legal", str, "")
    release(legal, renamed={"name": "legal"}).update(db, 1, legal="stale")
    old.update(db, 1, name="bob")
    upgrade = Upgrade(lambda row: row | {target: row[source].upper()}, changes=[target])
    new = release(legal, renamed={"name": "legal"}, version=2, upgrade={1: upgrade})
    assert [row.legal for row in new.select().iter(db)] == ["ANN", "BOB"]


@pytest.mark.parametrize("upgrade", [TO_CENTS, {1: TO_CENTS[1].function}], ids=["declared", "bare"])
def test_an_upgrade_hides_a_forgotten_rename_only_for_its_own_fields(db, upgrade):
    filled(db, release(CREDIT, NAME, ("age", int, 0)))
    new = release(
        CREDIT, CENTS, ("legal", str | None, None), ("tags", list[str] | None, None), version=2, upgrade=upgrade
    )
    (note,) = [step for step in plan(db, [new]) if step.name == "legal"]
    assert "renamed={'name': 'legal'}" in note.reason


# --- upgrades ---------------------------------------------------------------------------------------------------------

READS = {
    "get": lambda db, table: table.get(db, 20),
    "fields": lambda db, table: table.get(db, 20, fields=["cents"]),
    "get_many": lambda db, table: table.get_many(db, [19, 20]),
    "query": lambda db, table: table.select().all(db),
    "by index": lambda db, table: table.select(credit=12.5).all(db),
    "condition": lambda db, table: table.select(table.c.cents > 0).allow_scan().count(db),
    "arrow": lambda db, table: table.select().arrow(db).read_all(),
    "update": lambda db, table: table.update(db, 20, credit=1.0),
    "migrate": lambda db, table: table.migrate(db),
    "apply": lambda db, table: apply(db, [table], sample=4),
}


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_applied", [True, False])
def test_a_row_is_refused_if_its_upgrade_is_gone(db, is_applied):
    first = filled(db, release(CREDIT, index=["credit"]), credit=1.0)
    second = release(CREDIT, CENTS, index=["credit"], version=2, upgrade=TO_CENTS)
    third = release(CREDIT, CENTS, index=["credit"], version=2)
    second.migrate(db)
    if is_applied:
        apply(db, [second])
    skipped = [] if is_applied else [("note", "", "before")]
    assert warnings(db, third, sample=4) == skipped

    first.delete(db, 20)  # a put would keep the version of the row
    first.put(db, first.cls(20, 12.5))
    assert warnings(db, third, sample=4) == [("unsafe", "", "later"), *skipped]
    for read in READS.values():
        with pytest.raises(RowError, match=r"version 1, which needs upgrade\[1\].*key 20"):
            read(db, third)
    assert [problem.row for problem in third.check(db).problems] == [20]
    assert (third.get(db, 19).cents, second.get(db, 20).cents, first.get(db, 20).credit) == (100, 1250, 12.5)
    third.put(db, third.cls(20, 1.0, 100))
    assert third.check(db).is_sound


@waived
@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("upgrade", [TO_CENTS[1], TO_CENTS[1].function], ids=["declared", "bare"]),
    pytest.mark.parametrize("past", [(1,), (2,), (1, 2), (1, 2, 1), (1, 3, 2)], ids=str),
)
def test_a_new_upgrade_is_unsafe_unless_it_converts_the_rows(db, past, upgrade):
    filled(db, release(CREDIT, version=past[0]), 2, credit=1.0)
    for version in past:
        apply(db, [release(CREDIT, version=version)])
    for old, version in itertools.combinations(range(5), 2):
        new = release(CREDIT, CENTS, version=version, upgrade={old: upgrade})
        is_unsafe = "unsafe" in [action for action, _, _ in warnings(db, new)]
        assert is_unsafe == (new.get(db, 0).cents != 100), (old, version)


@pytest.mark.long(after=1, on_tikv=True)
@each_value(
    pytest.mark.parametrize("codec", ["json", "msgpack"]),
    pytest.mark.parametrize(
        ("cents_of", "is_safe"),
        [
            (lambda row: round(row["credit"] * 100), True),
            (lambda row: row.get("cents") or round(row["credit"] * 100), True),
            (lambda row: row.get("cents", 0) + 1, False),
            (lambda row: {0: -1}.get(row.get("cents", 0), row.get("cents")), False),
        ],
        ids=["filled", "filled if empty", "shifted", "default replaced"],
    ),
)
def test_an_upgrade_may_fill_a_field_whose_default_an_update_has_stored(db, cents_of, is_safe, codec):
    filled(db, release(CREDIT, NAME, codec=codec), 2, credit=12.5)
    writes_both = release(CREDIT, NAME, CENTS, codec=codec)
    apply(db, [writes_both])
    writes_both.update(db, 0, name="Ann")
    upgrade = {1: lambda row: row | {"cents": cents_of(row)}}
    new = release(CREDIT, NAME, CENTS, codec=codec, version=2, upgrade=upgrade)
    assert warnings(db, new) == ([] if is_safe else [("unsafe", "cents", "stopped")])


@pytest.mark.parametrize(("first", "cents"), [([CREDIT], 7), ([CREDIT, CENTS], 0)], ids=["set", "never lacking"])
def test_an_upgrade_that_overwrites_a_value_converts_in_place(db, first, cents):
    filled(db, release(*first), 2)
    apply(db, [filled(db, release(CREDIT, CENTS), 2, credit=12.5, cents=cents)])
    assert warnings(db, release(CREDIT, CENTS, version=2, upgrade=TO_CENTS)) == [("unsafe", "cents", "stopped")]


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("applied", ["", "2", "1", "21", "211"])
def test_a_corrected_upgrade_gets_a_note_also_after_a_rollback(db, applied):
    def has_note(table):
        return any("code of upgrade 1 has changed" in step.reason for step in plan(db, [table]))

    to_dimes = Upgrade(lambda row: row | {"cents": round(row["credit"] * 10)}, changes=["cents"])
    first = filled(db, release(CREDIT), 2, credit=1.0)
    wrong, right = (release(CREDIT, CENTS, version=2, upgrade=one) for one in ({1: to_dimes}, TO_CENTS))
    wrong.update(db, 0, credit=1.0)
    for number in applied:
        apply(db, [first if number == "1" else wrong])
    assert (has_note(wrong), has_note(right)) == (False, True)

    again = release(CREDIT, CENTS, version=3, upgrade=dict.fromkeys((1, 2), TO_CENTS[1]))
    apply(db, [again])
    assert ([row.cents for row in again.select().iter(db)], plan(db, [again])) == ([100, 100], [])


@waived
def test_the_rows_of_the_new_release_need_no_upgrade(db):
    filled(db, release(CREDIT), 2)
    new = filled(db, release(CREDIT, CENTS, version=2, upgrade=TO_CENTS), 1)
    assert warnings(db, new) == []
    assert warnings(db, release(CREDIT, CENTS, NAME, version=2, upgrade=TO_CENTS)) == [("note", "", "before")]


PLACES = {
    "field": (lambda cls: cls, False),
    "optional": (lambda cls: cls | None, True),
    "list": (lambda cls: list[cls], True),
    "dict": (lambda cls: dict[str, cls], True),
    "field in a list": (lambda cls: list[dataclasses.make_dataclass("Outer", [("inner", cls)])], True),
}
"""Types around a record, each with whether `update` can add such a record to a row."""
COMPUTED = ("uid", uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))


@pytest.mark.long(after=1)
@pytest.mark.parametrize(("around", "may_be_added"), PLACES.values(), ids=PLACES)
def test_a_new_version_does_not_cover_the_records_that_the_old_release_adds(around, may_be_added):
    def with_lines(*fields, **options):
        return release(("lines", around(dataclasses.make_dataclass("Line", [("sku", str), *fields]))), **options)

    def verdicts(table):
        found = differences(with_lines().description, table.description)
        return [one.change.verdict for one in found if one.change.verdict != "safe"]

    required = with_lines(("tax", int), version=2, upgrade={1: Upgrade(dict, changes=["lines"])})
    assert verdicts(required) == ["unsafe"] * may_be_added
    assert verdicts(with_lines(COMPUTED, version=2)) == ["note"]
    filling = with_lines(COMPUTED, version=2, upgrade={1: Upgrade(dict, changes=["lines"])})
    assert verdicts(filling) == ["note"] * may_be_added


@waived
def test_a_computed_default_gets_a_note_until_apply_has_stored_it(db):
    filled(db, release(), 1)
    new = release(COMPUTED, version=2)
    (note,) = [step for step in plan(db, [new]) if step.is_refused]
    assert "use it only from the next release on" in note.reason
    apply(db, [new])
    assert (new.get(db, 0), plan(db, [new])) == (new.get(db, 0), [])


@waived
def test_with_text_keys_a_computed_default_needs_migrate(db):
    filled(db, release(keys="text"), 1)
    new = release(COMPUTED, keys="text", version=2)
    (note,) = [step for step in plan(db, [new]) if step.is_refused]
    assert note.reason.endswith("raise the version and call migrate")
    new.migrate(db)
    assert new.get(db, 0) == new.get(db, 0)


@waived
def test_one_table_follows_the_past_of_each_store(db, new_place):
    with type(db).connect(new_place().url) as other:
        for store in (db, other):
            filled(store, release(CREDIT), 1)
        apply(db, [release(CREDIT, CENTS, version=2, upgrade=TO_CENTS)])
        release(CREDIT).delete(db, 0)
        filled(db, release(CREDIT), 1)
        later = release(CREDIT, CENTS, version=2)
        for _ in range(2):
            assert later.get(other, 0).cents == 0
            with pytest.raises(RowError, match="needs upgrade"):
                later.get(db, 0)
