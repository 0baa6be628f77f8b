"""No step deletes what a pending function or a running release may still need."""

import dataclasses
import datetime
import json

import pytest

from pytikv.model import SchemaError, Table
from tests.model.migrations.make.folders import record
from tests.model.migrations.runner.shop import BACKFILL, ORDER, RAISE, column, pairs, rows

PAST, FUTURE = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2001, 9000))
Home = record("Home", zip=str, city=str)
Guest = record("Guest", id=int, fax=str, home=Home, due=datetime.datetime, end=datetime.datetime, copy=(str, ""))
LOSSES = {
    "field": ('DropField("guest", "fax", fill="")', "row.get('fax', '')"),
    "nested field": ('DropField("guest", "home.zip", fill="")', "row['home']['zip']"),
    "expiry": ('AlterTable("guest", expires="due"), DropIndex("guest", "end")', "row['fax']"),
}
FUNCTIONS = ['Backfill("guest", save)', 'Run(save_all, "guest")']
CODE = """
import dataclasses, datetime
from pytikv.model import Table

def save(row):
    return {"copy": %s, "due": row["end"]}

def save_all(db):
    cls = dataclasses.make_dataclass("Guest", [("id", int), ("copy", str), ("due", datetime.datetime)])
    for row in Table.reflect(db, "guest").select().all(db):
        Table("guest", cls, key="id").update(db, row["id"], **save(row))
"""


@pytest.fixture
def hotel(folder, db):
    guests = Table("guest", Guest, key="id", index=["due", "end"], expires="end")
    folder.make([guests], "initial")
    folder.apply(db)
    guests.put(db, Guest(id=1, fax="123", home=Home(zip="123", city="Rome"), due=PAST, end=FUTURE))
    return folder


@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize("loss", LOSSES)
def test_nothing_is_deleted_ahead_of_a_function(hotel, db, loss, function):
    (step, read), before = LOSSES[loss], pairs(db)
    for lists in (("", f"{step}, {function}"), (step, function)):
        with pytest.raises(SchemaError, match="the migration first drops"):
            hotel.write(2, *lists, CODE % read).apply(db, stopped=True)
    with pytest.raises(SchemaError, match=r"(?s)0003_step cannot be applied.*That deletes.*--stopped"):
        hotel.write(2, step).write(3, "", function, CODE % read).apply(db)
    assert pairs(db) == before

    sibling = 'AddField("guest", "home.street", str | None), RenameField("guest", "home.city", "town")'
    with pytest.raises(ZeroDivisionError):
        hotel.write(2, "", step).write(3, sibling, function, CODE % "1 / 0").apply(db, stopped=True)
    hotel.write(3, sibling, function, CODE % read).apply(db, stopped=True)
    assert ([row["copy"] for row in rows(db, "guest")], hotel.states(db)) == (["123"], ["finished"] * 3)


@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize("loss", LOSSES)
def test_finish_runs_the_function_of_a_later_file_first(hotel, db, loss, function, caplog):
    step, read = LOSSES[loss]
    hotel.write(2, "", step).write(3, "", function, CODE % read).deploy(db)
    assert [row["copy"] for row in rows(db, "guest")] == ["123"]
    assert ("no longer writes" in caplog.text) == (loss != "expiry")


@pytest.mark.parametrize(
    ("target", "function"),
    [('AddField("guest", "zip", str | None)', FUNCTIONS[0]), (ORDER % "", 'Run(save_all, ["order", "guest"])')],
)
def test_values_cannot_move_to_a_new_place_within_one_deployment(hotel, db, target, function):
    step, read = LOSSES["nested field"]
    with pytest.raises(SchemaError, match=r"(?s)That deletes the values.*--stopped"):
        hotel.write(2, target, step).write(3, "", function, CODE % read).apply(db)


@pytest.mark.parametrize(("hint", "form"), [(Home | None, "%s"), (dict[str, list[Home]], "{'old': [%s]}")])
def test_a_function_need_not_know_a_field_whose_drop_waits_for_it(folder, db, hint, form):
    guests = Table("guest", record(id=int, home=hint), key="id")
    folder.make([guests], "initial")
    folder.apply(db)
    guests.put(db, guests.cls(id=1, home=None if form == "%s" else {}))
    home = form % {"city": "Oslo"}
    folder.write(2, "", LOSSES["nested field"][0])
    folder.write(3, "", FUNCTIONS[0], f"def save(row): return dict(home={home})").apply(db, stopped=True)
    assert repr(rows(db, "guest")[0]["home"]) == home


@pytest.mark.parametrize("step", ['AddField("user", "credit", int, missing=7)', 'RenameField("user", "new", "credit")'])
def test_a_drop_does_not_wait_for_a_function_that_gets_another_field_of_its_name(shop, db, step):
    shop.write(2, 'AddField("user", "new", int, missing=7)', 'DropField("user", "credit")')
    shop.write(3, step, BACKFILL, RAISE).apply(db, stopped=True)
    assert column(db) == [8] * 5


def test_a_new_field_for_the_expiry_can_be_backfilled(shop, db):
    steps = 'AddField("user", "end", datetime | None), AddIndex("user", "end"), AlterTable("user", expires="end")'
    shop.write(2, steps, BACKFILL, f"from datetime import datetime{RAISE}").deploy(db)
    assert column(db) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("drop", ['DropField("user", "credit")', 'DropTable("user")'])
def test_the_second_release_of_a_conversion_cannot_be_skipped(shop, db, drop):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    with pytest.raises(SchemaError, match="First deploy the release with 0003_step"):
        shop.write(3).write(4, "", drop).apply(db)
    assert shop.apply(db, stopped=True, dry_run=True)
    shop.release(3).apply(db)
    with pytest.raises(SchemaError, match="0003_step runs everywhere, run pytikv schema finish"):
        shop.apply(db)
    shop.finish(db)
    shop.deploy(db)
    assert shop.states(db) == ["finished"] * 4


def test_only_an_empty_file_marks_the_second_release(shop, db):
    drop = 'DropField("user", "credit")'
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    assert shop.write(3, 'AddIndex("order", "id")').write(4, "", drop).apply(db, dry_run=True)
    shop.release(3).deploy(db)
    with pytest.raises(SchemaError, match="First deploy the release with 0004_step"):
        shop.write(4).write(5, "", drop).apply(db)


def test_a_conversion_holds_up_no_drop_in_another_table(shop, db):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    assert shop.write(3).write(4, "", 'DropTable("order")').deploy(db) == ["drop the table order"]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("second", ["", 'AddIndex("user", "cents")'])
def test_the_first_file_that_uses_the_new_field_marks_the_second_release_too(shop, db, second):
    shop.write(2, 'AddField("user", "cents", int | None)', BACKFILL, RAISE).deploy(db)
    with pytest.raises(SchemaError, match="First deploy the release with 0003_step"):
        shop.write(3, second).write(4, "", 'DropField("user", "credit")').apply(db)
    shop.release(3).apply(db)
    assert shop.states(db) == ["finished", "finished", "applied", "pending"]
    shop.finish(db)
    assert shop.write(4, 'AddIndex("user", "cents", "id")').write(5, "", 'DropField("user", "credit")').deploy(db)


def test_an_empty_file_behind_a_drop_is_no_skipped_release(shop, db):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    shop.write(3, "", 'DropField("user", "credit")').write(4).deploy(db)
    assert shop.states(db) == ["finished"] * 4
    assert ["credit" in row for row in rows(db, "user")] == [False] * 5


def test_the_guess_of_a_second_release_only_warns_once_a_later_file_is_finished(shop, db, caplog):
    shop.write(2, 'AddField("user", "cents", int | None)', BACKFILL, RAISE).deploy(db)
    shop.write(3, 'AddIndex("order", "id")').deploy(db)
    shop.write(4, 'AddIndex("user", "cents")').write(5, "", 'DropField("user", "credit")').apply(db)
    assert "The release with 0002_step may still run" in caplog.text
    assert shop.states(db)[3:] == ["finished", "applied"]


def test_the_empty_file_of_another_conversion_is_not_taken_for_the_second_release(shop, db):
    other = "", 'Backfill("order", look)', "def look(row): pass"
    shop.write(2, *other).write(3, "", BACKFILL, RAISE).deploy(db)
    shop.write(4).write(5, *other).deploy(db)
    with pytest.raises(SchemaError, match="First deploy the release with 0006_step"):
        shop.write(6).write(7, "", 'DropField("user", "credit")').apply(db)
    shop.release(6).deploy(db)
    assert shop.deploy(db)[0] == "drop the field user.credit"


@dataclasses.dataclass
class Room:
    floor: int
    wing: str
    annex: Room | None = None


ROOM = {"floor": 2, "annex": None}
ROOMS = {
    "fixed tuple": (tuple[int, Room], [7, ROOM]),
    "recursive": (Room, {"floor": 1, "annex": ROOM}),
    "list": (list[Room], [ROOM]),
    "dict": (dict[str, Room], {"a": ROOM}),
}


@pytest.mark.parametrize("shape", ROOMS)
def test_a_backfill_need_not_know_a_nested_field_that_is_about_to_be_dropped(folder, db, shape):
    hint, value = ROOMS[shape]
    guests = Table("guest", record("Guest", id=int, room=hint | None), key="id")
    folder.make([guests], "initial")
    folder.apply(db)
    guests.put(db, guests.cls(id=1, room=None))
    folder.write(2, "", 'DropField("guest", "room.wing", fill="old")')
    folder.write(3, "", 'Backfill("guest", book)', f"def book(row): return {{'room': {value!r}}}")
    folder.apply(db, stopped=True)
    assert json.dumps(rows(db, "guest")[0]["room"], sort_keys=True) == json.dumps(value, sort_keys=True)
