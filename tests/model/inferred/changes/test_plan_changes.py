"""Each difference between two releases is on the list of safe changes, or `plan` reports it."""

from __future__ import annotations

import dataclasses
import datetime
import inspect
import json

import msgspec
import pydantic
import pytest

from pytikv.model import Index, SchemaError, Sequence, Table, UniqueViolation, accept, apply
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.inferred.description.changes import Change
from pytikv.model.inferred.description.differences import COMPARED, differences
from pytikv.model.inferred.description.misreads import misreads
from pytikv.model.storage.place import Place
from tests.support.changed_meanings import OF_MEANINGS
from tests.support.item_tables import message, of_class
from tests.support.table_changes import (
    BASE,
    CENTS,
    EXAMPLES,
    MOBILE,
    TEXT,
    declared,
    field,
    first_rows,
    index,
    releases,
)
from tests.support.table_parts import catalog_key_of, index_range_of
from tests.support.tested_changes import OF_REFERENCES, OF_THE_PAST, OF_UPGRADES
from tests.support.waivers import accept_all, plan, waived

NOT_DESCRIBED = (
    *(Change.VALIDATOR_CHANGED, Change.CONVERTED_IN_PLACE, Change.SECRET_CHANGED, Change.DEFAULT_UNUSED),
    *(Change.INDEX_CHANGED, Change.INDEX_ABANDONED, Change.RENAME_REMOVED, Change.UPGRADE_REMOVED),
)
"""The changes that two descriptions alone do not show."""


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


def deployed(db, table):
    apply(db, [table])
    table.put_many(db, first_rows(table))
    return table


def listed(steps):
    return [(step.action, step.name) for step in steps if step.action != "describe"]


def changes(old, new):
    return [(one.change, one.name) for one in differences(old.description, new.description)]


def record(name, *fields):
    return dataclasses.make_dataclass(name, fields)


# --- the list ---------------------------------------------------------------------------------------------------------


ARGUMENTS = {
    "Table.name": Change.PLACE_CHANGED,
    "Table.cls": Change.TYPE_CHANGED,
    "Table.key": Change.KEY_CHANGED,
    "Table.unique": Change.INDEX_ADDED,
    "Table.index": Change.INDEX_ADDED,
    "Table.codec": Change.CODEC_CHANGED,
    "Table.groups": Change.FIELD_MOVED,
    "Table.shards": Change.SHARDS_CHANGED,
    "Table.keys": Change.PLACE_CHANGED,
    "Table.version": Change.VERSION_RAISED,
    "Table.renamed": Change.FIELD_RENAMED,
    "Table.upgrade": Change.UPGRADE_ADDED,
    "Table.expires": Change.EXPIRY_CHANGED,
    "Table.compress": Change.COMPRESSION_CHANGED,
    "Table.prefix": Change.PLACE_CHANGED,
    "Table.secret": Change.SECRET_CHANGED,
    "Table.ids": Change.IDS_CHANGED,
    "Table.revision": Change.REVISION_ADDED,
    "Table.updated": Change.UPDATED_ADDED,
    "Table.refs": Change.REFERENCE_ADDED,
    "Index.parts": Change.INDEX_CHANGED,
    "Index.unique": Change.INDEX_CHANGED,
    "Index.covering": Change.INDEX_CHANGED,
    "Index.where": Change.INDEX_CHANGED,
    "Index.each": Change.INDEX_CHANGED,
    "Index.name": Change.INDEX_ADDED,
}
"""Each argument of a declaration, with a kind of change that it can cause. A new argument must be judged here."""


def test_every_argument_of_a_declaration_is_judged():
    arguments = {f"{cls.__name__}.{name}" for cls in (Table, Index) for name in inspect.signature(cls).parameters}
    # Without migrations, a check is not stored, and binds only the programs that declare it.
    assert arguments - {"Table.checks"} == ARGUMENTS.keys()


def test_every_part_of_a_description_is_compared():
    assert {one.name for one in dataclasses.fields(Description)} == COMPARED
    judged = ("name", "stored_name", "schema", "is_required", "default", "number", "may_be_absent", "code")
    assert FieldDescription._fields == judged


def test_a_part_that_nobody_has_judged_is_unsafe():
    later = dataclasses.make_dataclass("Later", [("tier", int, 0)], bases=(Description,), frozen=True, kw_only=True)
    old = later(**vars(declared([BASE]).description))
    assert [one.change for one in differences(old, dataclasses.replace(old, tier=1))] == [Change.OTHER]


def test_every_kind_of_change_has_an_example():
    tested_below = {Change.NUMBER_CHANGED, Change.EXTRAS_CHANGED, Change.OTHER} | OF_UPGRADES
    tested_below |= OF_REFERENCES | {Change.UPDATED_ADDED, Change.UPDATED_REMOVED}
    # These are tested in the parent folder.
    tested_below |= {Change.UNFIT_ADDED, Change.COMPUTED_REMOVED, Change.INDEX_LATE, Change.NONE_ALLOWED}
    tested_below |= {Change.READING_CHANGED, Change.FACTORY_CHANGED, Change.PARENT_MISSING, Change.KEY_NARROWED}
    assert {example.change for example in EXAMPLES} | tested_below | OF_MEANINGS | OF_THE_PAST == set(Change)


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.change.name.lower())
def test_plan_gives_the_verdict_of_the_list(db, example):
    old, new = releases(example)
    assert example.change in (*NOT_DESCRIBED, *(change for change, _ in changes(old, new)))
    if example.change not in (Change.SHARDS_CHANGED, Change.CODEC_CHANGED):
        assert [*misreads(old.description, new.description), *misreads(new.description, old.description)] == []
    deployed(db, old)
    assert plan(db, [old]) == []
    steps = plan(db, [new])
    actions = {step.action for step in steps}
    # A change that waits for a review is unsafe, even if the list has only a note for it.
    verdict = "unsafe" if any(step.is_refused for step in steps) else example.change.verdict
    assert next((one for one in ("unsafe", "note") if one in actions), "safe") == verdict


def test_an_empty_table_has_no_ids_that_a_new_sequence_could_repeat(db):
    apply(db, [declared([BASE])])
    assert listed(plan(db, [declared([BASE, {"ids": Sequence("items")}])])) == []


# --- fields -----------------------------------------------------------------------------------------------------------


def test_nested_records_follow_the_rules_of_fields():
    def table(name, *fields):
        return of_class(record("Item", ("id", int), ("homes", dict[str, list[record(name, *fields)]] | None)))

    old = table("Address", ("street", str), ("zip", int, 0))
    assert changes(old, table("Place", ("street", str), ("zip", int, 0))) == []
    retyped = changes(old, table("Address", ("street", str), ("zip", str, "")))
    assert retyped == [(Change.TYPE_CHANGED, "homes.zip"), (Change.DEFAULT_CHANGED, "homes.zip")]
    assert changes(old, table("Address", ("zip", int, 0))) == [(Change.REQUIRED_REMOVED, "homes.street")]
    assert (Change.FIELD_REPLACED, "homes.code") in changes(old, table("Address", ("street", str), ("code", int, 0)))


@dataclasses.dataclass
class Node:
    id: int
    children: list[Node]


def test_a_record_may_contain_itself():
    assert changes(of_class(Node), of_class(Node)) == []


def test_another_library_or_container_is_no_change():
    plain = of_class(record("Item", ("id", int), ("tags", list[str])))
    struct = of_class(msgspec.defstruct("Item", [("id", int), ("labels", tuple[str, ...])], rename={"labels": "tags"}))
    model = of_class(pydantic.create_model("Item", id=int, tags=list[str], __config__={"extra": "allow"}))
    assert changes(plain, struct) == [(Change.FIELD_RENAMED, "labels")]
    assert changes(plain, model) == [(Change.EXTRAS_CHANGED, "")]


def test_updated_is_described_and_compared(db):
    plain, by_until, by_ends = (declared([BASE, {"updated": field}]) for field in (None, "until", "ends"))
    assert changes(plain, by_until) == [(Change.UPDATED_ADDED, "until")]
    assert changes(by_until, plain) == changes(by_until, by_ends) == [(Change.UPDATED_REMOVED, "until")]
    deployed(db, by_until)
    assert (Table.reflect(db, "item").description.updated, plan(db, [by_until])) == ("until", [])
    assert [step.action for step in plan(db, [plain])] == ["note", "describe"]


def test_a_forgotten_rename_is_refused_until_it_is_accepted(db):
    deployed(db, declared([BASE]))
    new = declared([BASE, {"fields": MOBILE["fields"]}])
    step, describe = plan(db, [new])
    assert (step.action, step.name) == ("unsafe", "mobile")
    assert "renamed={'phone': 'mobile'}" in step.reason
    accept(db, [new], [step.subject])
    assert (apply(db, [new]), plan(db, [new])) == ([describe], [])


def test_apply_logs_a_change_that_is_unsafe_only_for_the_release_before(db, caplog):
    deployed(db, declared([BASE]))
    new = declared([BASE, field("price", int | None)])
    assert listed(plan(db, [new])) == [("unsafe", "price")]
    apply(db, [new])
    assert "its type was int and is now int | None" in caplog.text
    assert plan(db, [new]) == []


def test_protobuf_fields_are_compared_by_their_numbers():
    old = message(("size", 2, "int64"), ("age", 3, "int64"))
    assert changes(old, message(("length", 2, "int64"), ("age", 3, "int64"))) == [(Change.FIELD_RENAMED, "length")]
    assert (Change.NUMBER_CHANGED, "age") in changes(old, message(("size", 2, "int64"), ("age", 4, "int64")))
    assert changes(old, message(("size", 2, "int32"), ("age", 3, "int64"))) == [(Change.TYPE_CHANGED, "size")]


def test_a_field_must_keep_its_stored_name():
    old, new = (
        of_class(msgspec.defstruct("Item", [("id", int), ("first_name", str, "")], rename=rename))
        for rename in (None, "camel")
    )
    assert (Change.NUMBER_CHANGED, "first_name") in changes(old, new)


def test_only_silent_errors_count_as_misreads():
    def reason(old, new):
        return next((one.reason for one in misreads(old.description, new.description)), "")

    old = message(("size", 2, "int64"), ("age", 3, "int64"))
    assert reason(old, message(("size", 3, "int64"), ("age", 2, "int64"))) == "number 3: the field age, now size"
    assert reason(old, message(("size", 2, "sint64"))) == "type of size: varint, now zigzag"
    later = message(("old_size", 2, "int32"), ("size", 4, "string"))
    assert reason(old, later) == reason(later, old) == ""

    text, binary = declared([BASE]), [BASE, field("text", bytes, b"")]
    assert reason(text, declared(binary)) == "type of text: str, now bytes"
    assert reason(text, declared([*binary, {"version": 2, "upgrade": {1: dict}}])) == ""


def test_apply_refuses_a_declaration_that_would_misread(db):
    deployed(db, declared([BASE]))
    with pytest.raises(SchemaError, match="type of text: str, now bytes"):
        apply(db, [declared([BASE, field("text", bytes, b"")])])


@waived
@pytest.mark.long(on_tikv=True)
def test_a_higher_version_is_not_held_to_the_types_of_a_lower_one(db):
    binary, grouped = field("text", bytes, b""), field("notes", str, "") | {"groups": {"cold": ["notes"]}}
    deployed(db, declared([BASE]))
    upgrading = declared([BASE, binary, grouped, {"version": 2, "upgrade": {1: lambda row: row | {"text": "YQ=="}}}])
    upgrading.migrate(db)

    cleaned_up = declared([BASE, binary, grouped, {"version": 2}])
    assert {row.text for row in cleaned_up.select().iter(db.snapshot())} == {b"a"}
    apply(db, [cleaned_up])
    with pytest.raises(SchemaError, match=r"type of text: bytes, now str.*raise the table's version"):
        apply(db, [declared([BASE, grouped])])


# --- what only the rows show ------------------------------------------------------------------------------------------


@waived
@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("first", "removal", "reason"),
    [
        (MOBILE, {"renamed": {"phone": None}}, "only under its old name 'phone'"),
        (CENTS | field("cents", int, 0), {"upgrade": None}, r"needs upgrade\[1\] of an earlier release"),
    ],
)
def test_a_rename_or_an_upgrade_stays_while_rows_need_it(db, first, removal, reason):
    old, new = deployed(db, declared([BASE])), declared([BASE, first, {"version": 2}])
    apply(db, [new])
    last = declared([BASE, first, {"version": 2}, removal])
    accept_all(db, last)
    assert listed(step for step in plan(db, [last]) if not step.is_accepted) == []
    old.delete(db, 0)  # a put would keep the version and the fields of the row
    old.put(db, first_rows(old)[0])
    with pytest.raises(SchemaError, match=f"1 of 2 rows read .*{reason}"):
        apply(db, [last])


def test_a_move_into_a_group_is_found_without_a_description(db):
    deployed(db, declared([BASE]))
    db.run(lambda txn: txn.delete(Place("item", b"", is_text=False).description_key))
    step, _ = plan(db, [declared([BASE, TEXT])])
    assert str(step).startswith("unsafe item.text: moves into the group 'text': stop all programs")


def test_a_lacking_group_is_found_without_a_description(db):
    table = deployed(db, declared([BASE, TEXT]))
    with db.begin() as txn:
        txn.delete(Place("item", b"", is_text=False).description_key)
        row = json.loads(txn.get(catalog_key_of(table)))
        del row["rows"]["groups"]
        row.pop("description")
        txn.put(catalog_key_of(table), json.dumps(row).encode())
    assert listed(plan(db, [table])) == []
    with pytest.raises(SchemaError, match=r"item\.text: is stored in the group 'text', which is not declared"):
        apply(db, [declared([BASE])])


def test_an_index_that_cannot_hold_the_stored_values_is_unsafe(db):
    old = deployed(db, declared([BASE]))
    old.update(db, 1, until=datetime.datetime(2024, 5, 1))
    unsafe, _, build = plan(db, [declared([BASE, index("until")])])
    assert listed([unsafe, build]) == [("unsafe", "until"), ("build", "until")]
    assert "1 of 2 rows read have a value that this index cannot hold" in unsafe.reason


class Account(pydantic.BaseModel):
    id: int
    email: str


class LoweredAccount(Account):
    @pydantic.field_validator("email")
    @classmethod
    def in_lower_case(cls, value):
        return value.lower()


def test_apply_repairs_the_entries_that_a_new_validator_changes(db):
    old, new = of_class(Account, unique=["email"]), of_class(LoweredAccount, unique=["email"])
    old.put_many(db, [Account(id=1, email="Ann@example.org"), Account(id=2, email="bob@example.org")])
    assert listed(plan(db, [new])) == [("unsafe", "email"), ("unsafe", "email"), ("repair", "email")]
    accept(db, [new], [f"{new.name}.email"])
    ends = []
    done = apply(db, [new], on_progress=lambda step, progress: ends.append(progress.position is None))
    assert (listed(done), ends.count(True)) == ([("repair", "email")], 1)
    assert (new.by(db, email="ann@example.org").id, plan(db, [new])) == (1, [])
    with pytest.raises(UniqueViolation):
        new.insert(db, LoweredAccount(id=3, email="ANN@example.org"))


def test_a_validator_that_makes_duplicates_or_other_keys_is_refused(db):
    rows = [Account(id=1, email="Ann@example.org"), Account(id=2, email="ann@example.org")]
    of_class(Account, unique=["email"]).put_many(db, rows)
    with pytest.raises(SchemaError, match="repeat a value of this unique index"):
        apply(db, [of_class(LoweredAccount, unique=["email"])])
    Table("keyed", Account, key="email").put_many(db, rows)
    with pytest.raises(SchemaError, match="1 of 2 rows read get another key"):
        apply(db, [Table("keyed", LoweredAccount, key="email")])


def test_a_lost_entry_is_repaired(db):
    table = deployed(db, declared([BASE]))
    (key, _), _ = db.snapshot().scan(*index_range_of(table, "city"))
    db.run(lambda txn: txn.delete(key))
    assert listed(plan(db, [table])) == listed(apply(db, [table])) == [("repair", "city")]
    assert table.select(city="Oslo").count(db) == 2


def test_apply_records_an_empty_table(db):
    old, new = declared([BASE]), declared([BASE, index("price")])
    assert apply(db, [new]) == []
    assert db.snapshot().get(Place("item", b"", is_text=False).description_key) is not None
    old.put_many(db, first_rows(old))
    assert new.select(price=1).count(db) == 2
