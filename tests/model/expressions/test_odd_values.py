"""Stored expressions and filters agree on values that the store shows in another way, with and without migrations."""

import dataclasses
import datetime
import itertools
from typing import Literal, NamedTuple

import msgspec
import pydantic
import pytest

from pytikv.model import (
    CheckViolation,
    Index,
    Migrations,
    QueryWarning,
    RowError,
    SchemaError,
    Table,
    UniqueViolation,
    columns,
)
from tests.model.expressions.users import LOGIN, USERS, User


@pytest.fixture(params=["plain", pytest.param("managed", marks=pytest.mark.long)])
def created(request, db, tmp_path):
    def create(table):
        if request.param == "managed":
            Migrations(tmp_path).make([table], "initial")
            Migrations(tmp_path).apply(db)
        return table

    return create


def test_a_reflected_table_finds_the_rows_of_each_index(db, created):
    created(Table("user", User, key="id", unique=[LOGIN], index=[columns(User).address.city])).put_many(db, USERS)
    users = Table.reflect(db, "user")
    assert users.select(users.c.email.lower() == "ann@x", deleted=None).values("id").all(db) == [1]
    assert users.select(users.c.address["city"] == "BERN").allow_scan().values("id").all(db) == [3]


# --- time zones -------------------------------------------------------------------------------------------------------

NAIVE = datetime.datetime(2026, 1, 1)
AWARE = NAIVE.replace(tzinfo=datetime.UTC)


@dataclasses.dataclass
class Login:
    id: int
    created: datetime.datetime
    email: str = "a"
    is_test: bool = False


@pytest.mark.parametrize(("bound", "other"), [(NAIVE, AWARE), (AWARE, NAIVE)], ids=["naive", "aware"])
def test_a_partial_index_refuses_a_time_that_it_cannot_compare(db, created, bound, other):
    c = columns(Login)
    is_new = (c.created >= bound) & (c.is_test == False)  # noqa: E712 (it builds a condition)
    logins = created(Table("login", Login, key="id", unique=[Index("email", where=is_new)]))
    with pytest.raises(RowError, match=r"index 'email'.*give both a time zone, or neither"):
        logins.put(db, Login(1, other))
    logins.put_many(db, [Login(1, bound), Login(2, other, is_test=True)])
    with pytest.raises(UniqueViolation):
        logins.put(db, Login(3, bound))
    with pytest.raises(RowError, match="partial index"):
        logins.select(created=other, is_test=False, email="a").all(db)


def test_a_row_that_stops_the_build_of_a_partial_index_can_be_deleted(db):
    Table("login", Login, key="id").put_many(db, [Login(1, AWARE), Login(2, NAIVE)])
    logins = Table("login", Login, key="id", index=[Index("email", where=columns(Login).created >= AWARE)])
    with pytest.raises((RowError, SchemaError), match="time zone"):
        logins.build_index(db, "email")
    assert logins.delete(db, 2)
    logins.build_index(db, "email")
    assert logins.select().using("email").values("id").all(db) == [1]


def test_a_negation_does_not_let_a_time_without_a_zone_pass_a_check(db, created):
    logins = created(Table("login", Login, key="id", checks={"late": ~(columns(Login).created < AWARE)}))
    with pytest.raises(CheckViolation):
        logins.put(db, Login(1, NAIVE.replace(year=2000)))


# --- UNSET ------------------------------------------------------------------------------------------------------------

Maybe = int | None | msgspec.UnsetType


class Inner(msgspec.Struct):
    a: Maybe = msgspec.UNSET


class Patch(msgspec.Struct):
    id: int
    a: Maybe = msgspec.UNSET
    b: Maybe = msgspec.UNSET
    inner: Inner | None = None


def test_a_check_takes_unset_for_none(db, created):
    c = columns(Patch)
    patches = created(Table("patch", Patch, key="id", checks={"a": c.a <= c.b, "b": c.b != None}))  # noqa: E711
    patches.put(db, Patch(1, b=1))
    with pytest.raises(CheckViolation, match="check 'b'"):
        patches.put(db, Patch(2, a=1))


def test_a_partial_index_over_unset_changes_no_answer(db, created):
    c, values = columns(Patch), [msgspec.UNSET, None, 1]
    rows = [Patch(id, a, b, Inner(b)) for id, (a, b) in enumerate(itertools.product(values, values))]
    cases = [
        (c.a.in_([None]), lambda row: row.a is None),
        (c.a == 1, lambda row: row.a == 1),
        (c.a == c.b, lambda row: row.a == row.b),
        (c.inner.a.in_([None, 1]), lambda row: row.inner.a in (None, 1)),
    ]
    indexes = [
        Index("id", where=where, name=f"{name}{at}")
        for at, (condition, _) in enumerate(cases)
        for name, where in [("is", condition), ("not", ~condition)]
    ]
    patches = created(Table("patch", Patch, key="id", index=indexes))
    patches.put_many(db, rows)
    for condition, meets in cases:
        expected = list(filter(meets, rows))
        assert patches.select(condition).all(db) == expected
        assert patches.select(~condition).allow_scan().count(db) == len(rows) - len(expected)
    assert patches.select().using("is0").count(db) == 6


# --- records without names --------------------------------------------------------------------------------------------


class Point(NamedTuple):
    root: int


class Packed(msgspec.Struct, array_like=True):
    root: int


@pytest.mark.parametrize("inner", [Point, Packed, pydantic.RootModel[int]])
def test_a_stored_expression_cannot_name_a_member_whose_name_is_not_stored(inner):
    hint = dict[str, inner | None]
    if inner is Packed:
        cls = dataclasses.make_dataclass("Shop", [("id", int), ("at", hint)])
    else:
        cls = pydantic.create_model("Shop", id=(int, ...), at=(hint, ...))
    member = columns(cls).at["door"].root
    for rule in [{"index": [member]}, {"checks": {"a": member > 0}}, {"index": [Index("id", where=member > 0)]}]:
        with pytest.raises(SchemaError, match="without the names of its fields"):
            Table("shop", cls, key="id", **rule)


# --- fields with several classes --------------------------------------------------------------------------------------


def test_two_fields_without_an_order_do_not_match_and_are_reported(db):
    patches = Table("patch", Patch, key="id")
    patches.put_many(db, [Patch(1, 1), Patch(2, 1, 2), Patch(3)])
    is_less = patches.c.a < patches.c.b
    with pytest.warns(QueryWarning, match=r"cannot evaluate c\.a < c\.b"):
        assert patches.select(is_less).allow_scan().values("id").all(db) == [2]
    with pytest.raises(RowError, match="cannot evaluate"):
        patches.select(~is_less).allow_scan().delete(db)


def test_count_by_skips_a_collection_that_is_unset(db):
    cls = msgspec.defstruct("Post", [("id", int), ("tags", list[str] | msgspec.UnsetType, msgspec.UNSET)])
    posts = Table("post", cls, key="id")
    posts.put_many(db, [cls(1), cls(2, ["a"])])
    assert posts.select().count_by(db, "tags") == {"a": 1}


def test_the_column_of_a_base_class_is_refused_if_the_field_has_another_type(db):
    base = dataclasses.make_dataclass("Base", [("id", int | None), ("kind", str), ("price", int)])
    fields = [("id", int), ("kind", Literal["a"]), ("price", float)]
    cls, c = dataclasses.make_dataclass("Item", fields, bases=(base,)), columns(base)
    items = Table("item", cls, key="id", index=["price"])
    items.put(db, cls(1, "a", 2.0))
    assert items.select(c.id == 1, c.kind == "a").count(db) == 1
    with pytest.raises(RowError, match="Item gives the field another type"):
        items.select(c.price == 2)
