"""An adoption checks the rows before its schema binds any writer."""

import dataclasses
import datetime
import decimal
import enum
from typing import Annotated, Any, Literal, NamedTuple, Optional

import pydantic
import pytest

from pytikv.model import SchemaError, Table
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, User, column, fill, pairs, users
from tests.support.unstored_tables import put_unstored

NAMED = (USER % "").replace("], key", ', Field("name", str)], key')
POSITIVE = (USER % "").replace("int, missing=0", "Annotated[int, Limits(ge=0)], missing=0")
CODE = "from typing import Annotated" + RAISE


def with_fields(*fields, **options):
    return Table("user", dataclasses.make_dataclass("User", fields, bases=(User,), kw_only=True), key="id", **options)


def test_a_new_required_field_is_refused_and_the_advice_works(folder, db):
    fill(db)
    new, stored = with_fields(("name", str)), pairs(db)
    path = folder.make([new], "initial")
    for options in ({}, {"dry_run": True}, {"stopped": True}):
        with pytest.raises(SchemaError, match=r"(?s)is unchanged.*'name' is required.*--from-store"):
            folder.apply(db, **options)
    assert pairs(db) == stored

    path.unlink()
    folder.make([new], "initial", from_store=db)
    folder.deploy(db)
    folder.make([new], "name", values={"user.name": "?"})
    folder.apply(db)
    users().insert(db, User(7, "old release"))
    assert [new.get(db, key).name for key in (1, 7)] == ["?", "?"]


@pytest.mark.parametrize("key", [0, 2, 4])
def test_one_row_outside_its_type_is_refused_until_it_is_corrected(folder, db, key):
    fill(db)
    users().update(db, key, credit=-1)
    with pytest.raises(SchemaError, match=f"cannot adopt.*the key {key} does not fit"):
        folder.write(1, POSITIVE, BACKFILL, CODE).apply(db, batch=2)
    users().update(db, key, credit=key)
    folder.deploy(db)
    assert column(db) == [1, 2, 3, 4, 5]


class Repairing(pydantic.BaseModel):
    id: int
    nick: str

    @pydantic.field_validator("nick", mode="before")
    @classmethod
    def repair(cls, value):
        return value or ""


def test_a_row_that_only_a_validator_repairs_may_be_rewritten_until_finish(folder, db):
    old = Table("user", pydantic.create_model("Repairing", id=(int, ...), nick=(str | None, ...)), key="id")
    put_unstored(db, old, old.cls(id=1, nick=None))
    new = Table("user", Repairing, key="id")
    new.put(db, Repairing(id=2, nick="ada"))
    folder.make([new], "initial")
    folder.apply(db)
    assert new.get(db, 1).nick == ""
    assert len(new.check(db).problems) == 1
    with pytest.raises(SchemaError, match="the key 1 does not fit"):
        folder.finish(db)
    new.put(db, new.get(db, 1))
    folder.finish(db)
    assert (folder.states(db), column(db, "nick")) == (["finished"], ["", "ada"])


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("deployed", "value", "narrower"),
    [(str | None, None, str), (list[int | None], [None], list[int]), (str, "b", Literal["a"])],
    ids=str,
)
def test_a_narrower_type_than_the_running_release_writes_is_refused(folder, db, deployed, value, narrower, is_nested):
    if is_nested:
        deployed, narrower = (dataclasses.make_dataclass("Home", [("city", one)]) for one in (deployed, narrower))
        value = deployed(value)
    old = with_fields(("nick", deployed))
    old.put(db, old.cls(1, "a", nick=value))
    folder.make([with_fields(("nick", narrower))], "initial")
    with pytest.raises(SchemaError, match=r"cannot adopt.*the key 1 does not fit"):
        folder.apply(db)
    old.update(db, 1, credit=1)


class Point(NamedTuple):
    x: int
    y: int | None


class Tree(pydantic.BaseModel):
    size: Annotated[int, pydantic.Field(ge=0), pydantic.BeforeValidator(int)]
    children: list["Tree"]


@pytest.mark.parametrize(
    "hint",
    [
        *(Any, dict[int, Any], set[str], tuple[int, str], Point, Tree, Literal["a", 1, None], datetime.datetime),
        *(enum.Enum("Color", "red green"), enum.Flag("Right", "read write"), pydantic.AwareDatetime, pydantic.HttpUrl),
        *(Annotated[decimal.Decimal, pydantic.Field(gt=0, max_digits=5)], pydantic.constr(pattern="a"), pydantic.UUID4),
        *(pydantic.confloat(ge=0.01, multiple_of=0.5), pydantic.condecimal(le=decimal.Decimal("9.5"))),
    ],
    ids=lambda hint: str(hint)[:30],
)
def test_no_type_of_the_deployed_class_counts_as_narrower(folder, db, hint, caplog):
    more = (Optional[hint], None)  # noqa: UP045 (not all hints support `|`)
    old = Table("user", pydantic.create_model("Old", id=(int, ...), nick=(str | None, ...), more=more), key="id")
    put_unstored(db, old, old.cls(id=1, nick=None))
    new = Table("user", pydantic.create_model("New", __base__=Repairing, more=more), key="id")
    new.put(db, new.cls(id=2, nick="ada"))
    folder.make([new], "initial")
    folder.apply(db)
    assert "break a check or a type" in caplog.text


@pytest.mark.parametrize("name", ["Home", "Renamed"])
def test_a_new_required_field_of_a_nested_record_is_refused(folder, db, name):
    home = dataclasses.make_dataclass("Home", [("city", str)])
    old = with_fields(("homes", list[home]))
    old.put(db, old.cls(1, "a", homes=[home("Oslo")]))
    wider = dataclasses.make_dataclass(name, [("city", str), ("email", str)])
    folder.make([with_fields(("homes", list[wider]))], "initial")
    with pytest.raises(SchemaError, match=r"cannot adopt.*email.* is required"):
        folder.apply(db)


def test_a_row_that_breaks_a_check_may_be_corrected_until_finish(folder, db, caplog):
    fill(db)
    folder.write(1, USER % ", checks={'credit': c.credit > 0}").apply(db)
    assert "some rows of table 'user' break a check" in caplog.text
    assert len(users().check(db).problems) == 1
    users().update(db, 0, credit=1)
    folder.finish(db)
    assert folder.states(db) == ["finished"]


@pytest.mark.parametrize("steps", [f"{POSITIVE}, {BACKFILL}", f'{NAMED}, SetMissing("user", "name", "")'])
def test_the_file_itself_may_make_the_rows_fit(folder, db, steps):
    users().put(db, User(1, "a", -1))
    folder.write(1, steps, code=CODE).deploy(db)
    assert folder.states(db) == ["finished"]


@pytest.mark.parametrize("steps", [f"{NAMED}, {BACKFILL}", NAMED[:-1] + ", checks={'credit': c.credit > 9})"])
def test_neither_a_backfill_nor_a_check_hides_a_required_field(folder, db, steps):
    fill(db)
    with pytest.raises(SchemaError, match=r"cannot adopt.*name"):
        folder.write(1, steps, code=CODE).apply(db)


def test_an_expired_row_need_not_fit(folder, db):
    until = ("until", datetime.datetime)
    old = with_fields(until, expires="until")
    old.put(db, old.cls(1, "a", until=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)))
    folder.make([with_fields(until, ("name", str), expires="until")], "initial")
    folder.deploy(db)
    assert folder.states(db) == ["finished"]


@pytest.mark.parametrize(("field", "warns"), [(("name", str), True), (("name", str, "?"), False)])
def test_an_emptied_table_warns_of_a_new_required_field(folder, db, caplog, field, warns):
    users().put(db, User(1, "a"))
    users().delete(db, 1)
    folder.make([with_fields(field)], "initial")
    folder.apply(db)
    assert ("requires 'name', which the table's class has lacked" in caplog.text) == warns
