"""What a SQLModel class declares is matched by its table, or refused with the line to write."""

import datetime as dt
import re
import warnings

import pydantic
import pytest
import sqlalchemy as sa
from sqlalchemy.orm import registry
from sqlmodel import Field, Relationship, SQLModel

from pytikv.model import Index, Ref, SchemaError, Sequence, Table, UniqueViolation
from pytikv.model.bulk import load


class Base(SQLModel, registry=registry()):
    pass


class Site(Base, table=True):
    id: int = Field(primary_key=True)
    name: str = Field(default="", index=True)


class Account(Base, table=True):
    id: int = Field(primary_key=True)
    email: str = Field(default="", unique=True)


class Plug(Base, table=True):
    __table_args__ = (sa.UniqueConstraint("site_name", "number"),)
    id: int = Field(primary_key=True)
    site: str = Field(default="", sa_column=sa.Column("site_name", sa.String))
    number: int = 0


class Login(Base, table=True):
    __table_args__ = (sa.Index("folded", sa.text("lower(name)"), unique=True),)
    id: int = Field(primary_key=True)
    name: str = ""

    @property
    def lower_name(self) -> str:
        return self.name.lower()


class Seat(Base, table=True):
    __table_args__ = (sa.Index("taken", "code", unique=True, postgresql_where=sa.text("code > 0")),)
    id: int = Field(primary_key=True)
    code: int = 0


class Meter(Base, table=True):
    id: int = Field(primary_key=True)
    site_id: int | None = Field(default=None, foreign_key="site.id", ondelete="CASCADE")


class Note(Base, table=True):
    id: int = Field(primary_key=True)
    changed: dt.datetime | None = Field(
        default=None, sa_column_kwargs={"server_default": sa.func.now(), "onupdate": sa.func.now()}
    )


class Visit(Base, table=True):
    id: int = Field(primary_key=True)
    at: dt.datetime | None = Field(default=None, sa_column_kwargs={"server_default": sa.func.now()})


class Stock(Base, table=True):
    __table_args__ = (sa.CheckConstraint("count >= 0"),)
    id: int = Field(primary_key=True)
    count: int = 0


class Team(Base, table=True):
    id: int = Field(primary_key=True)
    players: list["Player"] = Relationship()


class Player(Base, table=True):
    id: int = Field(primary_key=True)
    team_id: int | None = Field(default=None, foreign_key="team.id")


class Plain(Base):
    id: int
    email: str = Field(default="", unique=True)
    site_id: int | None = Field(default=None, foreign_key="site.id")


sites = Table("site", Site, key="id")
TO_SITE = {"index": ["site_id"], "refs": {"site_id": Ref(sites, on_delete="cascade")}}

CASES = {
    "unique field": (Account, "add unique=['email']", {"unique": ["email"]}),
    "table args": (Plug, "add unique=[('site', 'number')]", {"unique": [("number", "site")]}),
    "expression": (Login, "name='folded'", {"unique": [Index("lower_name", name="folded")]}),
    "partial": (Seat, "Index('code', where=...)", {"unique": [Index("code", where=lambda seat: seat.code > 0)]}),
    "foreign key": (Meter, "index=['site_id'], refs={'site_id': Ref('site', on_delete='cascade')}", TO_SITE),
    "onupdate": (Note, "add updated='changed'", {"updated": "changed"}),
    "no table=True": (Plain, "add unique=['email']", {"unique": ["email"], **TO_SITE}),
    "server default": (Visit, "Field(default_factory=lambda: datetime.now(UTC))", None),
    "check": (Stock, "the check 'count >= 0'", None),
    "relationship": (Team, "the Relationship 'players'", None),
}


@pytest.fixture
def db(new_place):
    with new_place().connect(strict=True) as client:
        yield client


@pytest.mark.parametrize(("cls", "line", "matching"), CASES.values(), ids=CASES)
def test_a_rule_is_refused_until_the_table_matches_it(db, cls, line, matching):
    with pytest.raises(SchemaError, match=re.escape(line)):
        Table(f"ignoring_{cls.__name__}", cls, key="id").put(db, cls(id=1))
    if matching is not None:
        assert Table(f"matching_{cls.__name__}", cls, key="id", **matching).put(db, cls(id=1)).id == 1


def test_a_unique_field_holds_or_is_refused_in_every_call(db):
    ignoring, plain = Table("account", Account, key="id", index=["email"]), db.with_options(strict=False)
    with pytest.warns(UserWarning, match="ignores rules of class Account"):
        ignoring.put(plain, Account(id=1))
    for call in (
        lambda: ignoring.get(db, 1),
        lambda: ignoring.select(email="").all(db),
        lambda: ignoring.select().count(db),
        lambda: ignoring.put(db, Account(id=2)),
        lambda: ignoring.update(db, 1, email="a"),
        lambda: ignoring.delete(db, 1),
    ):
        with pytest.raises(SchemaError, match="nothing was read or written"):
            call()
    with pytest.raises(Exception, match="add unique="):
        load(db, ignoring, [Account(id=2)])
    # A second warning would fail the test.
    assert ignoring.select().count(plain) == 1

    matching = Table("unique_account", Account, key="id", unique=["email"])
    with pytest.raises(UniqueViolation):
        matching.put_many(db, [Account(id=1), Account(id=2)])


def test_a_relationship_does_not_read_as_empty(db):
    teams = Table("team", Team, key="id")
    with warnings.catch_warnings(action="ignore"):
        teams.put(db.with_options(strict=False), Team(id=1))
    with pytest.raises(SchemaError, match="with_children"):
        teams.get(db, 1)


def test_a_weaker_declaration_does_not_match(db):
    weaker = [
        Table("weak_a", Account, key="id", unique=[("email", "id")]),
        Table("weak_b", Account, key="id", unique=[Index("email", where=lambda one: one.id > 0)]),
        Table("weak_c", Meter, key="id", index=["site_id"], refs={"site_id": Ref(sites)}),
        Table("weak_d", Site, key="name"),
    ]
    for table in weaker:
        with pytest.raises(SchemaError, match="would ignore rules"):
            table.select().all(db)


def test_ordinary_classes_are_welcome(db):
    class Order(pydantic.BaseModel):
        id: int = pydantic.Field(gt=0, json_schema_extra={"unique": True})
        email: str
        made: dt.datetime = pydantic.Field(default_factory=lambda: dt.datetime.now(dt.UTC))

        @pydantic.field_validator("email")
        @classmethod
        def lower(cls, email):
            return email.lower()

    class Entry(Base, table=True):
        id: int | None = Field(default=None, primary_key=True)
        tenant: str = Field(sa_column_kwargs={"server_default": "none"})
        hits: int = Field(default=0, index=True, sa_column_kwargs={"server_default": "0"})

    orders = Table("strict_order", Order, key="id")
    orders.put(db, Order(id=1, email="A"))
    assert orders.update(db, 1, email="B").email == "b"
    entries = Table("strict_entry", Entry, key=("tenant", "id"), ids=Sequence("strict_entry"))
    assert entries.put(db, Entry(tenant="a")).id
