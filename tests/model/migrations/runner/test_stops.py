"""A file can require a stop, and `apply` enforces that wherever the new release could not read a row."""

import contextlib
import datetime
import enum
import weakref
from typing import Annotated, Literal

import msgspec
import pytest

from pytikv.model import SchemaError, Table
from tests.model.migrations.make.folders import record
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    column,
    fill,
    pairs,
    rows,
    stored_schema,
    users,
)

PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
FILL = """
from pytikv.model.migrations import Backfill
def fill(row): return {"x": %r}
after.insert(%d, Backfill("trip", fill))
"""
# The fields of both releases, a row that only the old one can read, and a value that the new one can.
CHANGES = {
    "required": ({"x": (int | None, None)}, {"x": (int, 0)}, {"x": None}, 4),
    "member": ({"x": Literal["a", "b"]}, {"x": Literal["a", "c"]}, {"x": "b"}, "a"),
    "new field": ({}, {"x": int}, {}, 4),
    "nested": ({"x": record("In", n=int | None)}, {"x": record("In", n=int)}, {"x": {"n": None}}, {"n": 1}),
}


def trips(fields, **options):
    return Table("trip", record(id=int, **fields), key="id", **options)


def change(folder, db, name):
    """Deploy the old release, and write the file of the new one."""
    old, new = map(trips, CHANGES[name][:2])
    folder.make([old], "initial")
    folder.apply(db)
    return old, new, folder.make([new], "change", values={"trip.x": None} if name == "new field" else {})


def put(table, db, fields):
    if isinstance(fields.get("x"), dict):
        fields = {"x": table.cls.__annotations__["x"](**fields["x"])}
    table.put(db, table.cls(id=1, **fields))


@pytest.mark.parametrize("name", CHANGES)
def test_apply_refuses_unreadable_rows_and_a_stop_with_a_backfill_works(folder, db, name):
    db, (*_, unreadable, readable) = db, CHANGES[name]
    old, new, path = change(folder, db, name)
    assert "\nstopped = True\n" in path.read_text()
    put(old, db, unreadable)
    stored = pairs(db)
    for dry_run in (True, False):
        with pytest.raises(SchemaError, match=r"(?s)could not read all rows of table 'trip'.*the key 1.*--stopped"):
            folder.apply(db, dry_run=dry_run)
    assert pairs(db) == stored

    path.write_text(path.read_text() + FILL % (readable, name == "member"))
    folder.apply(db, stopped=True)
    assert (new.get(db, 1).id, folder.deploy(db)) == (1, [])


@pytest.mark.parametrize("name", ["required", "member", "nested"])
def test_corrected_rows_need_no_stop(folder, db, name):
    db, (*_, unreadable, readable) = db, CHANGES[name]
    old, new, _ = change(folder, db, name)
    put(old, db, unreadable)
    with pytest.raises(SchemaError, match="First correct these rows"):
        folder.apply(db)
    put(old, db, {"x": readable})
    folder.apply(db)
    assert (new.get(db, 1).id, folder.states(db)) == (1, ["finished", "applied"])


def test_a_row_that_lacks_the_field_counts_although_the_new_class_has_a_default(shop, db):
    narrow = 'AlterField("user", "x", int), SetMissing("user", "x", 0)'
    shop.write(2, 'AddField("user", "x", int | None)').write(3, 'RenameField("user", "x", "y")')
    with pytest.raises(SchemaError, match="could not read all rows"):
        shop.write(4, "", narrow.replace('"x"', '"y"'), "stopped = True").apply(db)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_row_whose_missing_value_is_excluded_counts_although_none_is_allowed(folder, db, is_nested):
    def release(**added):
        return trips({"x": record("In", n=int, **added)} if is_nested else added)

    folder.make([first := release()], "initial")
    folder.apply(db)
    put(first, db, {"x": {"n": 1}} if is_nested else {})
    folder.make([release(theme=(Literal["old", "dark"] | None, "old"))], "theme")
    folder.deploy(db)
    folder.make([release(theme=(Literal["dark"] | None, "dark"))], "narrow")
    with pytest.raises(SchemaError, match="could not read all rows"):
        folder.apply(db)


@pytest.mark.parametrize("stop", ["", "stopped = True"])
@pytest.mark.parametrize("bounds", [[0], [0, -1], [0, 1], [1, 0, -1], [0, -1, 1, -2]])
def test_a_narrower_type_waits_for_a_backfill_that_may_write_what_it_excludes(shop, db, bounds, stop):
    shop.write(2, "", BACKFILL, 'def add_one(row): return {"credit": -9}')
    for number, bound in enumerate(bounds, 3):
        narrow = f'AlterField("user", "credit", Annotated[int, Limits(ge={bound - 5})])'
        shop.write(number, "", narrow, f"from typing import Annotated\n{stop if number == 3 else ''}")
    with pytest.raises(SchemaError, match="0003_step cannot be applied, because 0002_step has yet to backfill"):
        shop.apply(db)
    shop.release(2).apply(db)


def test_a_later_file_that_undoes_the_change_needs_no_stop(folder, db):
    old, *_ = change(folder, db, "required")
    put(old, db, {"x": None})
    folder.make([old], "undo")
    folder.deploy(db)
    assert old.get(db, 1).x is None


@pytest.mark.parametrize("is_stopped", [True, False])
def test_a_later_file_that_allows_other_values_does_not_lift_the_stop(folder, db, caplog, is_stopped):
    old, narrow, new = (trips({"x": hint}) for hint in (Literal["a", "b"], Literal["a"], Literal["a", "c"]))
    folder.make([old], "initial")
    folder.apply(db)
    put(old, db, {"x": "b"})
    path = folder.make([narrow], "narrow")
    folder.make([new], "other")
    if is_stopped:
        with pytest.raises(SchemaError, match=r"0002_narrow cannot be applied.*could not read all rows"):
            folder.apply(db)
    else:
        path.write_text(path.read_text().replace("stopped = True", ""))
        folder.apply(db)
        assert "Row does not fit a stored row of table 'trip'" in caplog.text
    put(old, db, {"x": "a"})
    folder.deploy(db)
    assert new.get(db, 1).x == "a"


@pytest.mark.parametrize("toggled", [f"b{second}{third}" for second in "bcd" for third in "bde"])
def test_apply_passes_generated_types_only_if_the_last_release_reads_the_row(folder, db, toggled):
    members, name, used = {"a", "b", "c"}, "x", []
    old = new = trips({name: Literal["a", "b", "c"]})
    folder.make([old], "initial")
    folder.apply(db)
    put(old, db, {"x": "b"})
    for member in toggled:
        members ^= {member}
        used.append("b" in members)
        if len(used) == 2:
            folder.make(
                [trips({f"{name}x": new.cls.__annotations__[name]})], "name", renames={f"trip.{name}": f"{name}x"}
            )
            name += "x"
        new = trips({name: Literal[tuple(sorted(members))]})
        folder.make([new], "type")
    try:
        folder.apply(db)
    except SchemaError:
        # The next file has not undone the first, or the last has repeated it.
        assert not all(used[1:])
    else:
        assert getattr(new.get(db, 1), name) == "b"
        folder.finish(db)


@pytest.mark.parametrize("is_applied", [False, True])
def test_undoing_a_narrower_type_follows_the_field_through_a_rename(shop, db, is_applied):
    shop.write(2, 'AddField("user", "x", int | None)').deploy(db)
    shop.write(3, "", 'AlterField("user", "x", int), SetMissing("user", "x", 0)', f"stopped = {not is_applied}")
    shop.write(4, 'RenameField("user", "x", "y")')
    if is_applied:
        shop.apply(db)
    shop.write(5, "", 'AlterField("user", "y", int | None)').deploy(db)
    assert (column(db, "y"), shop.states(db)) == ([None] * 5, ["finished"] * 5)


def test_another_field_of_the_former_name_undoes_nothing(shop, db):
    shop.write(2, 'AddField("user", "x", int | None, missing=1)').deploy(db)
    shop.write(3, "", 'AlterField("user", "x", int)').write(4, 'RenameField("user", "x", "y")')
    shop.write(5, 'AddField("user", "x", int, missing=2)', 'AlterField("user", "x", int | None)')
    shop.apply(db, stopped=True)
    assert shop.status(db)[2].steps[0].state == "done"


def test_a_new_member_with_the_number_of_a_removed_one_undoes_nothing(folder, db):
    kinds = [enum.Enum("Kind", names) for names in ("BUS SHIP", "BUS", "BUS TRAIN")]
    old, narrow, new = (trips({"x": kind}) for kind in kinds)
    folder.make([old], "initial")
    folder.apply(db)
    put(old, db, {"x": kinds[0](2)})
    folder.make([narrow], "narrow")
    folder.make([new], "other")
    with pytest.raises(SchemaError, match="0002_narrow"):
        folder.apply(db)
    with pytest.raises(SchemaError, match="0002_narrow failed"):
        folder.apply(db, stopped=True)
    assert old.get(db, 1).x.name == "SHIP"


@pytest.mark.parametrize("between", [[{"BUS": 1, "TRAM": 3}], []], ids=["after a wider type", "in the next file"])
def test_a_release_cannot_write_the_number_of_a_member_whose_removal_is_unfinished(folder, db, between):
    members = [{"BUS": 1, "SHIP": 2}, {"BUS": 1}, *between, {"BUS": 1, "TRAIN": 2, "TRAM": 3}]
    kinds = [enum.Enum("Kind", one) for one in members]
    old, *later = (trips({"x": kind}) for kind in kinds)
    folder.make([old], "initial")
    folder.apply(db)
    put(old, db, {"x": kinds[0].BUS})
    for table in later:
        folder.make([table], "change")
    with pytest.raises(SchemaError, match=r"000[23]_change"):
        folder.apply(db)
    folder.apply(db, stopped=True)
    assert later[-1].get(db, 1).x.name == "BUS"


@pytest.mark.parametrize("last", [{"x": (Literal["a", "b"] | None, None)}, {}], ids=["optional again", "dropped"])
def test_a_narrower_type_is_not_skipped_if_a_wider_one_relies_on_it(folder, db, last):
    first = trips({"x": (Literal["a"] | None, None)})
    folder.make([first], "initial")
    folder.apply(db)
    put(first, db, {"x": None})
    for kind in (Literal["a"], Literal["a", "b"]):
        folder.make([trips({"x": (kind, "a")})], "change")
    folder.make([trips(last)], "last", drops=[] if last else ["trip.x"])
    with contextlib.suppress(SchemaError):
        folder.apply(db)
    # Either `apply` has refused, or `finish` must get through.
    assert folder.states(db)[-1] == "pending" or folder.finish(db)


@pytest.mark.parametrize("default", [(), ("",)], ids=["no default", "default"])
def test_a_limit_that_a_later_file_relaxes_is_skipped_although_the_field_stays_required(folder, db, new_place, default):
    first = trips({"x": str | None})
    folder.make([first], "initial")
    with new_place().connect() as staging:
        for store in (db, staging):
            folder.apply(store)
        put(first, db, {"x": "more than three"})
        for most in (3, 200):
            text = Annotated[str, msgspec.Meta(max_length=most)]
            folder.make([last := trips({"x": (text, *default) if default else text})], "limit")
            folder.deploy(staging)
        folder.deploy(db)
        assert stored_schema(db, "trip") == stored_schema(staging, "trip")
    assert last.get(db, 1).x == "more than three"


@pytest.mark.parametrize("is_nested", [False, True])
def test_the_missing_value_of_a_skipped_step_changes_no_row_that_lacks_the_field(folder, db, is_nested):
    def release(**added):
        return trips({"x": record("In", n=int, **added)} if is_nested else added)

    folder.make([first := release()], "initial")
    folder.apply(db)
    put(first, db, {"x": {"n": 1}} if is_nested else {})
    folder.make([release(y=(Literal["a"] | None, None))], "add")
    folder.deploy(db)
    for kind in (Literal["a"], Literal["a", "b"]):
        path = folder.make([release(y=(kind, "a"))], "change")
        path.write_text(path.read_text().replace("stopped = True", ""))
    with pytest.raises(SchemaError, match=r"key 1"):
        folder.deploy(db)


def test_a_renamed_member_does_not_hold_up_a_new_one(folder, db):
    first, *later = (trips({"x": enum.IntEnum("Kind", names)}) for names in ("BUS SHIP", "BUS BOAT", "BUS BOAT TRAM"))
    folder.make([first], "initial")
    folder.apply(db)
    for table in later:
        folder.make([table], "change")
    folder.deploy(db)
    assert set(folder.states(db)) == {"finished"}


@pytest.mark.parametrize("first", [Literal["a", "z"], Literal["a"]])
@pytest.mark.parametrize("is_new_store", [False, True])
def test_a_wider_type_without_none_keeps_the_missing_value(folder, db, is_new_store, first):
    folder.make([trips({"x": (first | None, None)})], "initial")
    if not is_new_store:
        folder.apply(db)
    folder.make([trips({"x": (Literal["a"], "a")})], "require")
    folder.make([trips({"x": (Literal["a", "b"], "a")})], "grow")
    folder.deploy(db)
    assert stored_schema(db, "trip").fields["x"].missing == ("a",)


def test_a_narrower_type_without_the_option_waits_for_the_backfill_that_its_rows_need(shop, db):
    shop.write(2, 'AddField("user", "x", int | None)').deploy(db)
    shop.write(3, "", 'Backfill("user", fill)', "def fill(row): return {'x': 1}")
    with pytest.raises(SchemaError, match="0004_step cannot be applied, because 0003_step has yet to backfill"):
        shop.write(4, "", 'AlterField("user", "x", int)').apply(db)
    shop.release(3).deploy(db)
    assert len(shop.write(5, "", BACKFILL, RAISE).deploy(db)) == 2


def test_each_tenant_needs_the_stop_although_all_share_the_first_table(folder, db, monkeypatch):
    tables = ORDER % "" + ", " + USER % ", prefix=os.environ['TENANT'].encode()"
    folder.write(1, tables, code="import os")
    for tenant in ("south/", "north/"):
        monkeypatch.setenv("TENANT", tenant)
        folder.apply(db)
    fill(db, prefix=b"south/")
    folder.write(2, "", BACKFILL, f"stopped = True{RAISE}").apply(db)
    monkeypatch.setenv("TENANT", "south/")
    with pytest.raises(SchemaError, match="0002_step has stopped = True"):
        folder.apply(db)


def test_expired_rows_need_no_stop(folder, db):
    old, new = (trips({"end": datetime.datetime, "x": hint}, expires="end") for hint in (int | None, int))
    folder.make([old], "initial")
    folder.apply(db)
    old.put(db, old.cls(id=1, end=PAST, x=None))
    folder.make([new], "change")
    assert len(folder.deploy(db)) == 1


@pytest.mark.parametrize("after", [BACKFILL, ""])
def test_a_file_without_a_narrower_type_needs_its_stop_if_there_are_rows(shop, db, new_place, after):
    shop.write(2, "", after, f"stopped = True{RAISE}")
    with pytest.raises(SchemaError, match=r"(?s)0002_step has stopped = True, and table 'user' has rows.*--stopped"):
        shop.apply(db)
    shop.apply(db, stopped=True)
    assert (shop.deploy(db), column(db)[0]) == ([], bool(after))
    with new_place().connect() as unused:
        shop.release(1).apply(unused)
        shop.deploy(unused)
        assert shop.states(unused) == ["finished"] * 2


def test_a_file_from_before_the_option_gets_a_warning(folder, db, caplog, monkeypatch):
    monkeypatch.setattr("pytikv.model.references.relations._declared", weakref.WeakValueDictionary())
    old, _new, path = change(folder, db, "required")
    put(old, db, {"x": None})
    path.write_text(path.read_text().replace("stopped = True", ""))
    folder.apply(db)
    assert "Row does not fit a stored row of table 'trip'" in caplog.text


def test_only_a_narrower_type_makes_a_file_require_a_stop(shop):
    assert "stopped" not in shop.make([users(index=["email"])], "index").read_text()


def test_another_value_than_a_bool_gets_a_warning(shop, db, caplog):
    shop.write(2, code="stopped = 'yes'").apply(db)
    assert "`stopped` has no effect" in caplog.text


def test_apply_warns_of_a_finish_that_was_interrupted(shop, db, caplog):
    shop.write(2, 'AddField("user", "x", int | None, missing=1)').deploy(db)
    shop.write(3, "", 'Backfill("user", fail), AlterField("user", "x", int)', "stopped = True\ndef fail(row): 1 / 0")
    with pytest.raises((SchemaError, ZeroDivisionError)):
        shop.deploy(db)
    caplog.clear()
    shop.apply(db)
    assert "0003_step has stopped = True, and its steps were interrupted" in caplog.text


@pytest.mark.parametrize("optional", [" | None", ""])
@pytest.mark.parametrize("path", ["x.rank", "rank"])
def test_a_narrower_type_cannot_take_away_the_missing_value_of_a_stored_row(folder, db, path, optional):
    code = "from typing import Literal"
    folder.write(1, 'CreateTable("trip", [Field("id", int), Field("x", Record("In", Field("n", int)))], key="id")')
    folder.apply(db)
    put(trips({"x": record("In", n=int)}), db, {"x": {"n": 1}})
    folder.write(2, f'AddField("trip", "{path}", Literal["a", "c"] | None, missing="c")', code=code).deploy(db)
    stored = rows(db, "trip")
    narrow = f'AlterField("trip", "{path}", Literal["a"]{optional})'
    with pytest.raises(SchemaError, match="the row with the key 1 does not fit"):
        folder.write(3, "", narrow, code).deploy(db)
    assert rows(db, "trip") == stored
    change = {"x": {"n": 1, "rank": "a"}} if "." in path else {"rank": "a"}
    folder.write(3, "", f'Backfill("trip", fill), {narrow}', f"{code}\ndef fill(row): return {change}").deploy(db)
    assert rows(db, "trip") == [{"id": 1, "x": {"n": 1}} | change]
