"""The steps of migrations on protobuf tables, while the old and the new release both run."""

import json

import pytest

from pytikv.model import CheckViolation, Index, Ref, ReferenceViolation, RowError, SchemaError, Table, UniqueViolation
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.messages import message


def test_rows_and_text_keys_are_what_other_languages_expect(db, releases):
    users = releases.deploy(releases.table("string email = 2; int32 age = 3", unique=["email"]))
    row = users.cls(id=1001, email="ada@example.org", age=36)
    users.insert(db, row)
    users.put(db, users.cls())
    assert releases.stored(users, 1001) == row.SerializeToString()
    assert (users.by(db, email=row.email), users.get(db, 0)) == (row, users.cls())
    if releases.keys == "text":
        assert db.snapshot().get(b"user_1001") == row.SerializeToString()
        assert db.snapshot().get(b"idx_email_ada@example.org") == b"1001"


def test_the_old_release_keeps_a_new_field_and_its_unique_index(db, releases):
    old = releases.deploy(releases.table("string name = 2"))
    old.put_many(db, [old.cls(id=1, name="a"), old.cls(id=2, name="b")])
    new = releases.apply(releases.table("string name = 2; optional string email = 3", unique=["email"]))
    new.update(db, 1, email="x")
    old.put(db, old.cls(id=1, name="c"))
    assert new.by(db, email="x") == new.cls(id=1, name="c", email="x")
    with pytest.raises(UniqueViolation):
        new.update(db, 2, email="x")
    old.delete(db, 1)
    new.update(db, 2, email="x")
    assert new.check(db).is_sound


def test_a_rename_rewrites_nothing_and_both_names_work_until_finish(db, releases):
    old = releases.deploy(releases.table("string mail = 2", unique=["mail"]))
    old.put(db, old.cls(id=1, mail="x"))
    new = releases.apply(releases.table("string email = 2", unique=["email"]), renames={"user.mail": "email"})
    new.put(db, new.cls(id=2, email="y"))
    assert (new.by(db, email="x").id, old.by(db, mail="y").id) == (1, 2)
    releases.finish()
    with pytest.raises(SchemaError, match="renamed to 'email'"):
        old.get(db, 1)
    assert new.check(db).is_sound


def test_a_drop_deletes_the_values_at_any_depth_and_keeps_all_other_bytes(db, releases):
    fields = "Part one = 3; repeated Part many = 4; map<string, Part> named = 5"
    old = releases.deploy(releases.table(f"string fax = 2; {fields}", Part="string a = 1; string b = 2"))
    part, foreign = {"a": "kept", "b": "secret"}, b"\x98\x06\x07"
    row = old.cls(id=1, fax="secret", one=part, many=[part, {}])
    row.named["k"].MergeFrom(row.one)
    releases.store(old, 1, row.SerializeToString() + foreign)
    drops = ["user.fax", "user.one.b", "user.many.b", "user.named.b"]
    new = releases.apply(releases.table(fields, Part="string a = 1"), drops=drops)
    stale = new.put(db, new.get(db, 1))
    assert old.get(db, 1).fax == "secret"

    releases.finish()
    stale = new.cls.FromString(stale.SerializeToString())
    stale.DiscardUnknownFields()
    assert releases.stored(new, 1) == stale.SerializeToString() + foreign
    with pytest.raises(SchemaError, match="reserved since 'fax' was dropped"):
        old.get(db, 1)
    # A record that was read before the drop does not bring the values back.
    row.id = 2
    new.put(db, new.cls.FromString(row.SerializeToString()))
    assert b"secret" not in releases.stored(new, 2)


def test_a_later_file_can_cancel_a_drop(db, tuples):
    old = tuples.deploy(tuples.table("string fax = 2"))
    old.put(db, old.cls(id=1, fax="x"))
    tuples.apply(tuples.table(""), drops=["user.fax"])
    tuples.write('before = [AddField("user", "fax", str, number=2, cancels="0002_change")]')
    tuples.migrations.apply(db)
    tuples.finish()
    assert old.get(db, 1).fax == "x"


@pytest.mark.parametrize(("narrow", "wide"), [("int32", "int64"), ("uint32", "uint64"), ("sint32", "sint64")])
def test_a_wider_integer_is_written_only_when_no_release_would_truncate_it(db, tuples, narrow, wide):
    def table(type_):
        return tuples.table(f"{type_} n = 2; repeated Part parts = 3", Part=f"{type_} n = 1", index=["n"])

    old = tuples.deploy(table(narrow))
    new = tuples.apply(table(wide))
    new.put(db, new.cls(id=1, n=5))
    for values in ({"n": 2**40}, {"parts": [{"n": 2**40}]}):
        with pytest.raises(RowError, match=r"cannot be 1099511627776. The wider type is allowed after"):
            new.put(db, new.cls(id=2, **values))
    tuples.finish()
    assert new.put(db, new.cls(id=2, n=2**40)).n == 2**40
    with pytest.raises(SchemaError, match="would misread"):
        old.get(db, 2)
    assert new.check(db).is_sound


def test_a_new_member_of_a_closed_enum_waits_for_finish(db, tuples):
    tuples.deploy(tuples.table("Level level = 2", syntax="proto2", Level={"A": 1}))
    new = tuples.apply(tuples.table("Level level = 2", syntax="proto2", Level={"A": 1, "B": 2}))
    with pytest.raises(RowError, match="after pytikv schema finish"):
        new.put(db, new.cls(id=1, level="B"))
    tuples.finish()
    assert new.put(db, new.cls(id=1, level="B")).level == 2


def test_a_check_scans_the_rows_and_binds_a_class_without_it(db, releases):
    old = releases.deploy(releases.table("optional int32 age = 2"))
    old.put_many(db, [old.cls(id=1), old.cls(id=2, age=0)])
    releases.apply(releases.table("optional int32 age = 2", lambda c: {"checks": {"born": c.age > 0}}))
    with pytest.raises(SchemaError, match="the key 2 does not fit"):
        releases.finish()
    old.update(db, 2, age=1)
    releases.finish()
    with pytest.raises(CheckViolation):
        old.update(db, 1, age=0)


def test_indexes_are_built_and_dropped_without_the_class(db, tuples):
    fields, home = "string name = 2; repeated string tags = 3; Home home = 4", "string city = 1"
    old = tuples.deploy(tuples.table(fields, Home=home))
    old.put_many(db, [old.cls(id=1, name="Ada", tags=["a"], home={"city": "Rome"}), old.cls(id=2, name="Bo")])

    def indexes(c):
        return {"index": [c.name.lower(), Index(c.home.city, covering=["name"]), Index("tags", each="tags")]}

    new = tuples.deploy(tuples.table(fields, indexes, Home=home))
    old.put(db, old.cls(id=3, name="ADA", tags=["a", "b"], home={"city": "Rome"}))
    for condition in (new.c.name.lower() == "ada", new.c.home.city == "Rome", new.c.tags.contains("a")):
        assert sorted(row.id for row in new.select(condition).all(db)) == [1, 3]
    assert new.check(db).is_sound
    assert tuples.deploy(old).check(db).is_sound


def test_references_cascade_into_a_table_that_the_program_does_not_declare(db, tuples):
    def orders(rule):
        return tuples.table("optional int64 user = 2", name="order", index=["user"], **rule)

    users = tuples.table("")
    plain = tuples.deploy(orders({}), users)
    users.put_many(db, [users.cls(id=1), users.cls(id=2)])
    plain.put_many(db, [plain.cls(id=1, user=1), plain.cls(id=2, user=2), plain.cls(id=3)])
    parent = tuples.table("")
    tuples.deploy(orders({"refs": {"user": Ref(parent, on_delete="set_null")}}), parent)
    with pytest.raises(ReferenceViolation):
        plain.put(db, plain.cls(id=4, user=9))
    users.delete(db, 1)
    assert plain.get(db, 1) == plain.cls(id=1)
    parent = tuples.table("")
    tuples.deploy(orders({"refs": {"user": Ref(parent, on_delete="cascade")}}), parent)
    users.delete(db, 2)
    assert [row.id for row in plain.select().all(db)] == [1, 3]
    assert plain.check(db).is_sound


def test_a_backfill_gets_and_returns_dicts(db, releases):
    fields = (
        "oneof how string mail = 2; oneof how string phone = 3; optional int32 n = 4; map<string, Part> parts = 5; "
        "google.protobuf.Timestamp at = 6; google.protobuf.Struct extra = 7; repeated Part many = 8"
    )
    users = releases.deploy(releases.table(fields, Part="int32 n = 1"))
    row = users.cls(id=1, phone="1")
    row.extra.update({"a": 1})
    releases.store(users, 1, row.SerializeToString() + b"\x98\x06\x07")
    users.put(db, users.cls(id=2))
    releases.write("""
        import datetime

        def fill(row):
            if row["id"] == 2:
                return {"n": 0}
            at = datetime.datetime.fromtimestamp(5, datetime.UTC)
            row["extra"]["fields"]["b"] = {"bool_value": True}
            return {**row, "mail": row["phone"], "parts": {"k": {"n": 2}}, "at": at, "many": [{}, {"n": 3}]}

        before = [Backfill("user", fill)]
    """)
    releases.migrations.apply(db)
    row.MergeFrom(users.cls(mail="1", at={"seconds": 5}, many=[{}, {"n": 3}]))
    row.parts["k"].n, row.extra["b"] = 2, True
    assert releases.stored(users, 1) == row.SerializeToString(deterministic=True) + b"\x98\x06\x07"
    assert users.get(db, 2).HasField("n")


def test_a_backfill_that_misspells_a_nested_field_fails(db, tuples):
    users = tuples.deploy(tuples.table("Part part = 2", Part="int32 n = 1"))
    users.put(db, users.cls(id=1))
    tuples.write('def fill(row):\n    return {"part": {"m": 1}}\nbefore = [Backfill("user", fill)]')
    with pytest.raises((RowError, SchemaError), match="has no field 'm'"):
        tuples.migrations.apply(db)


def with_backfill(tuples, changes):
    """Store one row, and write a migration whose Backfill returns the source `changes`."""
    fields = "google.protobuf.Timestamp at = 2; google.protobuf.StringValue coupon = 3; Part part = 4"
    users = tuples.deploy(tuples.table(fields, Part="repeated string lines = 1; google.protobuf.Duration took = 2"))
    users.put(tuples.db, users.cls(id=1))
    tuples.write(f'import datetime\ndef fill(row):\n    return {changes}\nbefore = [Backfill("user", fill)]')
    return users


def test_a_backfill_takes_the_values_that_an_update_takes(db, tuples):
    users = with_backfill(tuples, '{"coupon": "SPRING", "part": {"took": datetime.timedelta(seconds=5)}}')
    tuples.migrations.apply(db)
    assert users.get(db, 1) == users.cls(id=1, coupon={"value": "SPRING"}, part={"took": {"seconds": 5}})


@pytest.mark.parametrize(
    ("changes", "reason"),
    [('{"at": datetime.datetime(2026, 3, 25)}', "no time zone"), ('{"part": {"lines": "Main St"}}', "must be a list")],
)
def test_a_backfill_refuses_the_values_that_an_update_refuses(db, tuples, changes, reason):
    with_backfill(tuples, changes)
    with pytest.raises((RowError, SchemaError), match=reason):
        tuples.migrations.apply(db)


def test_a_run_step_and_a_dropped_table(db, tuples):
    users = tuples.deploy(tuples.table("string name = 2"))
    tuples.write("""
        from pytikv.model import Table
        from tests.support.messages import message

        def seed(db):
            users = Table("user", message("int64 id = 1; string name = 2"), key="id")
            users.put(db, users.cls(id=1, name="root"))

        before = [Run(seed, "user")]
        after = [DropTable("user")]
    """)
    tuples.migrations.apply(db, stopped=True)
    with pytest.raises(SchemaError, match="was dropped"):
        users.get(db, 1)


def test_reflection_needs_no_class_and_shows_present_names(db, releases):
    fields, others = "Part part = 3; Level level = 4", {"Part": "string a = 1", "Level": {"A": 0, "B": 1}}
    old = releases.deploy(releases.table(f"string mail = 2; {fields}", unique=["mail"], **others))
    old.put(db, old.cls(id=1, mail="x", part={"a": "y"}, level="B"))
    new = releases.table(f"string email = 2; {fields}", unique=["email"], **others)
    releases.deploy(new, renames={"user.mail": "email"})
    reflected = Table.reflect(db, "user")
    assert reflected.by(db, email="x") == {"id": 1, "email": "x", "part": {"a": "y"}, "level": 1}


@pytest.mark.parametrize("suffix", ["jsonl", "csv"])
def test_an_export_without_the_class_loads_back(db, tuples, tmp_path, suffix):
    time, wait = "google.protobuf.Timestamp", "google.protobuf.Duration"
    fields = f"{time} at = 2; repeated Part parts = 3; map<string, {wait}> waits = 4"
    users = tuples.deploy(tuples.table(fields, Part=f"{time} at = 1; bytes data = 2"))
    row = users.cls(id=1, at={"seconds": 5, "nanos": 7}, parts=[{"at": {}, "data": b"\xff"}, {}])
    row.waits["a"].seconds = -3
    users.put(db, row)
    export(db, Table.reflect(db, "user"), tmp_path / f"rows.{suffix}")
    users.delete(db, 1)
    load(db, users, tmp_path / f"rows.{suffix}")
    assert users.get(db, 1) == row


# --- adoption ---------------------------------------------------------------------------------------------------------


def catalog(db, table):
    return json.loads(db.snapshot().get(table.schema.place.catalog_key))


def test_an_adoption_hides_the_schema_from_earlier_versions_until_finish(db, releases):
    users = releases.table("string email = 2", unique=["email"])
    row = users.put(db, users.cls(id=1, email="x"))
    releases.apply(users)
    assert catalog(db, users).keys() & {"schema", "protobuf_schema"} == {"protobuf_schema"}
    assert users.by(db, email="x") == row
    releases.finish()
    assert catalog(db, users).keys() & {"schema", "protobuf_schema"} == {"schema"}
    assert releases.stored(users, 1) == row.SerializeToString()
    assert users.check(db).is_sound


@pytest.mark.parametrize("fields", ["", "int32 age = 2", "sint32 credit = 2", "optional int32 credit = 2"])
def test_an_adoption_by_another_message_is_refused(db, tuples, fields):
    users = tuples.table("int32 credit = 2")
    users.put(db, users.cls(id=1, credit=5))
    with pytest.raises(SchemaError, match="cannot adopt"):
        tuples.apply(tuples.table(fields))


def test_rows_of_another_language_are_adopted_once_the_file_knows_all_their_numbers(db, releases):
    users = releases.table("string name = 2")
    wider = message("int64 id = 1; string name = 2; bool old = 9")
    releases.store(users, 1, wider(id=1, name="a", old=True).SerializeToString())
    with pytest.raises(SchemaError, match=r'field number 9.*dropped=\[\("NAME", "#9"\)\]'):
        releases.apply(users)
    path = releases.path / "0001_change.py"
    path.write_text(path.read_text().replace('key="id",', 'key="id", dropped=[("old", "#9")],'))
    releases.migrations.apply(db)
    releases.finish()
    assert users.get(db, 1).name == "a"


def test_a_new_field_is_widened_and_replaced_within_its_deployment(db, releases):
    old = releases.deploy(releases.table("string name = 2"))
    releases.make(releases.table("string name = 2; int32 n = 3; string tag = 4"))
    releases.make(releases.table("string name = 2; int64 n = 3"), drops=["user.tag"])
    new = releases.apply(releases.table("string name = 2; int64 n = 3; int64 tag = 5"))
    new.put(db, new.cls(id=1, n=2**40, tag=7))
    old.update(db, 1, name="a")
    releases.finish()
    assert new.get(db, 1) == new.cls(id=1, name="a", n=2**40, tag=7)


def test_a_backfill_is_tested_from_its_target_and_does_not_see_a_later_field(db, releases):
    old = releases.table("string name = 2")
    releases.make(old)
    releases.write("def seen(row): return row | {'name': ' '.join(sorted(row))}\nafter = [Backfill('user', seen)]")
    releases.make(new := releases.table("string name = 2; string theme = 3"))
    releases.migrations.apply(db, to="0001_change")
    old.put(db, old.cls(id=1))
    releases.migrations.apply(db)
    new.update(db, 1, theme="dark")
    releases.finish()
    assert new.get(db, 1) == new.cls(id=1, name="id name", theme="dark")


def test_a_database_catches_up_with_a_merged_branch(db, releases):
    releases.deploy(releases.table(""))
    branch = releases.deploy(releases.table("string b = 3"))
    branch.put(db, branch.cls(id=1, b="kept"))
    (releases.path / "0002_other.py").write_text(
        "from pytikv.model.migrations import *\nparent = '0001_change'\nbefore = [AddField('user', 'a', str, number=2)]"
    )
    path = releases.path / "0002_change.py"
    path.write_text(path.read_text().replace("0001_change", "0002_other"))
    releases.migrations.apply(db)
    merged = releases.table("string a = 2; string b = 3")
    assert merged.update(db, 1, a="new") == merged.cls(id=1, a="new", b="kept")


def test_a_database_that_began_with_a_squash_accepts_the_release_before(db, releases):
    releases.make(releases.table(""))
    releases.make(users := releases.table("string name = 2"))
    squashed = releases.migrations.squash("0002_change")
    releases.migrations.apply(db)
    users.put(db, users.cls(id=1, name="a"))
    squashed.unlink()
    assert releases.deploy(releases.table("string name = 2; int32 age = 3")).get(db, 1).name == "a"
