"""What a SQLModel class declares is matched by its table, or refused with the line to write."""

import datetime as dt
import enum
import re
import uuid
import warnings
from decimal import Decimal
from typing import Annotated, Literal

import pydantic
import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql
from sqlalchemy.orm import registry
from sqlmodel import Field, Relationship, SQLModel

from pytikv.errors import WrongType
from pytikv.model import Index, Ref, RowError, SchemaError, Sequence, Table, UniqueViolation, columns
from pytikv.model.bulk import load
from tests.support.table_parts import catalog_of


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
    __table_args__ = (sa.CheckConstraint("count >= 0", name="count"),)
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
    "expression": (Login, "name='folded'", {"unique": [Index(columns(Login).name.lower(), name="folded")]}),
    "partial": (Seat, "Index('code', where=...)", {"unique": [Index("code", where=columns(Seat).code > 0)]}),
    "foreign key": (Meter, "index=['site_id'], refs={'site_id': Ref('site', on_delete='cascade')}", TO_SITE),
    "onupdate": (Note, "add updated='changed'", {"updated": "changed"}),
    "no table=True": (Plain, "add unique=['email']", {"unique": ["email"], **TO_SITE}),
    "server default": (Visit, "Field(default_factory=lambda: datetime.now(UTC))", None),
    "check": (Stock, "the check 'count >= 0'", {"checks": {"count": columns(Stock).count >= 0}}),
    "relationship": (Team, "the Relationship 'players'", None),
}


@pytest.fixture
def db(new_place):
    with new_place().connect() as client:
        yield client


@pytest.mark.parametrize(("cls", "line", "matching"), CASES.values(), ids=CASES)
def test_a_rule_is_refused_until_the_table_matches_it(db, cls, line, matching):
    with pytest.raises(SchemaError, match=re.escape(line)):
        Table(f"ignoring_{cls.__name__}", cls, key="id").put(db, cls(id=1))
    if matching is not None:
        assert Table(f"matching_{cls.__name__}", cls, key="id", **matching).put(db, cls(id=1)).id == 1


def test_a_unique_field_holds_or_is_refused_in_every_call(db):
    ignoring, plain = (
        Table("account", Account, key="id", index=["email"]),
        db.with_options(strict=False),
    )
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
        Table("weak_b", Account, key="id", unique=[Index("email", where=columns(Account).id > 0)]),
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

    orders = Table("ruled_order", Order, key="id")
    orders.put(db, Order(id=1, email="A"))
    assert orders.update(db, 1, email="B").email == "b"
    entries = Table("ruled_entry", Entry, key=("tenant", "id"), ids=Sequence("ruled_entry"))
    assert entries.put(db, Entry(tenant="a")).id


class Color(enum.Enum):
    RED = "r"
    GREEN = "g"


class Encrypted(sa.TypeDecorator):
    impl = sa.String
    cache_ok = True


def with_field(hint, field, *table_args, is_table=True):
    """Return a new class with the field `m`."""

    class Root(SQLModel, registry=registry()):
        id: int = Field(primary_key=True)

    body = {"__annotations__": {"m": hint}, "m": field, "__table_args__": table_args, "__module__": __name__}
    return type(Root)("Row", (Root,), body, table=is_table)


def objection(cls, **options):
    return objection_to(Table("sql_rules", cls, key="id", **options))


def objection_to(table):
    ignored = catalog_of(table).ignored
    return "\n".join(ignored.remedies) if ignored else ""


IGNORED = {
    "not null": (int | None, lambda: Field(None, nullable=False), "remove None from its type"),
    "not null column": (int | None, lambda: Field(None, sa_column=sa.Column(sa.Integer, nullable=False)), "None"),
    "not null keyword": (int | None, lambda: Field(None, sa_column_kwargs={"nullable": False}), "None"),
    "length": (str, lambda: Field(sa_column=sa.Column(sa.String(3))), "Field(max_length=3)"),
    "longer": (str, lambda: Field(max_length=4, sa_type=sa.VARCHAR(3)), "Field(max_length=3)"),
    "variant": (str, lambda: Field(sa_type=sa.Text().with_variant(sa.String(3), "mysql")), "max_length=3"),
    "items": (list[str], lambda: Field(max_length=2, sa_type=sa.ARRAY(sa.String(3))), "max_length=3"),
    "digits": (Decimal, lambda: Field(sa_type=sa.Numeric(5, 2)), "Field(max_digits=5, decimal_places=2)"),
    "whole digits": (Decimal, lambda: Field(max_digits=5, decimal_places=1, sa_type=sa.Numeric(5, 2)), "max_digits"),
    "choices": (str, lambda: Field(sa_type=sa.Enum("a", "b")), "Literal['a', 'b']"),
    "more choices": (Literal["a", "z"], lambda: Field(sa_type=sa.Enum("a", "b")), "Literal['a', 'b']"),
    "decorator": (str, lambda: Field(sa_type=Encrypted), "the column type Encrypted"),
    "case": (str, lambda: Field(sa_type=postgresql.CITEXT), "the column type CITEXT"),
    "collation": (str, lambda: Field(sa_type=sa.String(collation="NOCASE")), "'NOCASE'"),
    "cut time": (dt.datetime, lambda: Field(sa_type=sa.Date), "declare the field as date"),
    "computed": (int, lambda: Field(0, sa_column=sa.Column(sa.Integer, sa.Computed("id * 2"))), "a property"),
    "argument": (int, lambda: Field(sa_column_args=[sa.CheckConstraint("m > 0")]), "the check 'm > 0'"),
}
WELCOME = {
    "max_length": (str | None, lambda: Field(None, max_length=255, index=True)),
    "checked length": (str, lambda: Field(max_length=3, sa_column=sa.Column(sa.String(3), nullable=False))),
    "annotated length": (pydantic.constr(max_length=3) | None, lambda: Field(None, sa_type=sa.String(5))),
    "checked items": (list[pydantic.constr(max_length=3)], lambda: Field(sa_type=sa.ARRAY(sa.String(3)))),
    "max_digits": (Decimal, lambda: Field(0, max_digits=5, decimal_places=3)),
    "only max_digits": (Decimal, lambda: Field(max_digits=5)),
    "decimal": (Decimal, Field),
    "enum": (Color | None, lambda: Field(None)),
    "enum column": (Color, lambda: Field(sa_column=sa.Column(sa.Enum(Color)))),
    "enum as text": (Color, lambda: Field(sa_type=sa.String(10))),
    "literal": (Literal["a"], lambda: Field(sa_type=sa.Enum("a", "b"))),
    "JSON": (dict | None, lambda: Field(None, sa_column=sa.Column(sa.JSON, nullable=False))),
    "JSONB": (list[str], lambda: Field(sa_type=postgresql.JSONB)),
    "zone": (dt.datetime | None, lambda: Field(default_factory=dt.datetime.now, sa_type=sa.DateTime(timezone=True))),
    "text": (str, lambda: Field(sa_type=sa.Text)),
    "big": (int, lambda: Field(sa_type=sa.BigInteger)),
    "UUID as text": (uuid.UUID, lambda: Field(sa_type=sa.CHAR(36))),
    **{cls.__name__: (cls, Field) for cls in (uuid.UUID, dt.datetime, dt.date, dt.time, dt.timedelta)},
    **{cls.__name__: (cls, Field) for cls in (float, bool, bytes)},
}


@pytest.mark.long
@pytest.mark.parametrize("is_table", [True, False])
def test_what_a_column_declares_is_checked_by_the_class_or_refused(is_table):
    for name, (hint, field, line) in IGNORED.items():
        assert line in objection(with_field(hint, field(), is_table=is_table)), name
    for name, (hint, field) in WELCOME.items():
        assert not objection(with_field(hint, field(), is_table=is_table)), name


def test_unknown_constraints_options_and_listeners_are_refused():
    assert "ExcludeConstraint" in objection(with_field(int, Field(), postgresql.ExcludeConstraint(("m", "="))))
    for hint, option, is_refused in [
        (int | None, {"postgresql_nulls_not_distinct": True}, True),
        (int, {"postgresql_nulls_not_distinct": True}, False),
        (int, {"sqlite_on_conflict": "IGNORE"}, True),
    ]:
        cls = with_field(hint, Field(), sa.UniqueConstraint("m", **option))
        assert bool(objection(cls, unique=["m"])) == is_refused
    cls = with_field(int, Field(), sa.Index("by_m", "m", unique=True, postgresql_using="btree"))
    assert not objection(cls, unique=["m"])
    sa.event.listen(cls, "before_insert", lambda *_: None)
    assert "before_insert" in objection(cls, unique=["m"])


@pytest.mark.parametrize("is_table", [True, False])
def test_a_foreign_key_must_name_the_key_of_its_parent(is_table):
    child = with_field(str, Field(foreign_key="site.name"), is_table=is_table)
    assert "the key of table 'site' must be 'name'" in objection(child)
    by_name = Table("site_by_name", Site, key="name", unique=["id"])
    assert not objection(child, index=["m"], refs={"m": Ref(by_name)})

    child = with_field(int, Field(foreign_key="plug.number"), is_table=is_table)
    name = f"later_plug_{is_table}".lower()
    children = Table("sql_child", child, key="id", index=["m"], refs={"m": Ref(name)})
    assert not objection_to(children)
    plugs = Table(name, Plug, key="id")
    assert "key='number'" in objection_to(children)

    child = with_field(int, Field(foreign_key="site.id"), is_table=is_table)
    assert "which stores 'plug'" in objection(child, index=["m"], refs={"m": Ref(plugs)})


def test_errors_name_the_column_to_use_in_place_of_a_sqlalchemy_attribute(db):
    table = Table("habits", Site, key="id")
    table.put(db, Site(id=1))
    for call in (
        lambda: table.select(Site.name >= "a"),
        lambda: table.select(sa.and_(Site.name == "a", Site.name != "b")),
        lambda: table.select(name=Site.name),
        lambda: table.select().order_by(Site.name),
        lambda: table.select().order_by(Site.name.desc()),
        lambda: table.select().only(Site.name),
        lambda: table.select().count_by(db, Site.name),
        lambda: table.update(db, 1, name=Site.name + "a"),
        lambda: table.select(id=1).update(db, name=Site.name + "a"),
    ):
        with pytest.raises((RowError, WrongType), match=r"SQLAlchemy.*table\.c\.name") as caught:
            call()
        assert "0x" not in str(caught.value)


def test_a_record_that_skipped_validation_is_told_of_model_validate(db):
    class Customer(Base, table=True):
        id: int = Field(primary_key=True)
        email: Annotated[str, pydantic.AfterValidator(str.lower)] = Field(max_length=5)

    table = Table("unvalidated", Customer, key="id")
    for email in ("A@x", "too long"):
        with pytest.raises(RowError, match=r"Customer\.model_validate\("):
            table.put(db, Customer(id=1, email=email))
    assert table.put(db, Customer.model_validate({"id": 1, "email": "A@x"})).email == "a@x"
