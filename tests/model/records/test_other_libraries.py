"""Classes of SQLModel, and subclasses of str."""

import dataclasses
import enum
from datetime import UTC, datetime

import msgspec
import pydantic
import pytest
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from pytikv.introspection.frames import is_interrupt
from pytikv.model import RowError, Sequence, Table, bulk
from tests.support.cases import each_value
from tests.support.waivers import ignores_class_rules, without_strict

BORN = datetime(1990, 5, 17, tzinfo=UTC)


class Side(enum.StrEnum):
    GOOD = "good"
    BAD = "bad"


class HeroBase(SQLModel):
    name: str = Field(index=True, min_length=2)
    real_name: str = Field(default="", alias="realName")
    side: Side = Side.GOOD
    born: datetime | None = None
    rev: int = 0


class PlainHero(HeroBase):
    id: int | None = None


class Hero(HeroBase, table=True):
    id: int | None = Field(default=None, primary_key=True)
    items: list["Item"] = Relationship()


class Item(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    hero_id: int | None = Field(default=None, foreign_key="hero.id")


@without_strict
@ignores_class_rules
@each_value(
    pytest.mark.parametrize("cls", [PlainHero, Hero]),
    pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}, {"groups": {"private": ["real_name"]}}], ids=str),
)
def test_sqlmodel_classes(db, cls, options, tmp_path):
    heroes = Table("hero", cls, key="id", unique=["name"], ids=Sequence("hero"), revision="rev", **options)
    given = cls(name="Ann", realName="Ann Lee", side=Side.BAD, born=BORN)
    ann = heroes.insert(db, given)
    assert ann.model_dump() == heroes.get(db, 1).model_dump() == given.model_dump() | {"id": 1, "rev": 1}
    assert (ann.real_name, type(ann.side), given.id) == ("Ann Lee", Side, None)
    ann.name = "Anna"
    heroes.put(db, ann)
    assert heroes.update(db, 1, real_name="Anna Lee").rev == 3
    assert heroes.get(db, 1, fields=["real_name", "born"]) == {"real_name": "Anna Lee", "born": BORN}
    with pytest.raises(RowError, match="'name'"):
        heroes.update(db, 1, name="A")
    (tmp_path / "heroes.csv").write_text("name,side\nBob,good\n")
    assert bulk.load(db, heroes, tmp_path / "heroes.csv").is_complete
    assert [hero.name for hero in heroes.select().order_by("name").iter(db.snapshot())] == ["Anna", "Bob"]
    assert heroes.check(db).is_sound


@without_strict
@ignores_class_rules
def test_a_table_model_is_validated_although_its_constructor_does_not(db):
    with pytest.raises(RowError, match="'name'"):
        Table("hero", Hero, key="id").put(db, Hero(id=1, name="A"))


@without_strict
@ignores_class_rules
@pytest.mark.parametrize("options", [{}, {"revision": "rev"}], ids=str)
def test_records_move_between_a_session_and_a_table(db, options):
    heroes, engine = Table("hero", Hero, key="id", **options), create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(ann := Hero(name="Ann"))
        session.commit()  # expires the attributes
        heroes.put(db, ann)
        session.delete(ann)
        session.commit()
        session.add(heroes.get(db, 1))
        session.commit()
        assert session.get(Hero, 1).name == "Ann"
    engine.dispose()


def test_an_own_model_validate_is_called(db):
    class Model(pydantic.BaseModel):
        id: int

        @classmethod
        def model_validate(cls, obj):
            seen.append(obj)
            return super().model_validate(obj)

    seen, models = [], Table("model", Model, key="id")
    # The write that stores the schema validates its record twice.
    models.put(db, Model(id=0))
    seen.clear()
    assert models.put(db, Model(id=1)) == Model(id=1)
    assert seen == [{"id": 1}]


class Email(str):
    __slots__ = ()

    def __str__(self):
        return "hidden"


@dataclasses.dataclass
class Account:
    email: Email
    name: str
    others: list[Email]
    spare: Email | None = None


class StructAccount(msgspec.Struct):
    email: Email
    name: str
    others: list[Email]
    spare: Email | None = None


class ModelAccount(pydantic.BaseModel, arbitrary_types_allowed=True):
    email: Email
    name: str
    others: list[Email]
    spare: Email | None = None


@pytest.mark.parametrize("cls", [Account, StructAccount, ModelAccount])
@pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}], ids=str)
def test_a_subclass_of_str(db, cls, options):
    accounts = Table("account", cls, key="email", unique=["name"], **options)
    accounts.put(db, cls(email=Email("a@b"), name=Email("ada"), others=[Email("c@d")]))
    found = accounts.get(db, "a@b")
    assert found == accounts.get(db, Email("a@b")) == accounts.by(db.snapshot(), name="ada")
    assert (found.email, found.name, found.others) == ("a@b", "ada", ["c@d"])
    assert (type(found.email), type(found.name), type(found.others[0])) == (Email, str, Email)
    assert type(accounts.update(db, "a@b", spare=Email("e@f")).spare) is Email
    assert accounts.check(db).is_sound


def test_an_error_of_pydantic_is_no_interrupt():
    """It comes from a call and has no arguments, like an exception that another thread has sent."""
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(int).validate_python("text")
    assert not is_interrupt(caught.value)
