"""A new release changes indexed values when it reads them. Every write leaves the entries of the stored values."""

import dataclasses
import datetime
import itertools
from typing import Annotated

import pydantic
import pytest

from pytikv.model import Index, Table, UniqueViolation, columns
from tests.support.cases import each_value

SEEN = datetime.datetime(2024, 5, 1, 12, 30, tzinfo=datetime.UTC)


class Model(pydantic.BaseModel):
    id: int
    email: str
    tags: list[str] = ["Tag"]
    seen: datetime.datetime = SEEN
    note: str = ""


class Validated(Model):
    email: Annotated[str, pydantic.AfterValidator(str.lower)]
    tags: list[Annotated[str, pydantic.AfterValidator(str.lower)]] = ["tag"]
    seen: Annotated[datetime.datetime, pydantic.AfterValidator(lambda at: at.replace(minute=0))] = SEEN.replace(
        minute=0
    )


@dataclasses.dataclass
class Plain:
    id: int
    email: str
    tags: list[str] = dataclasses.field(default_factory=lambda: ["Tag"])
    seen: datetime.datetime = SEEN
    note: str = ""


@dataclasses.dataclass
class Initialized(Plain):
    def __post_init__(self):
        self.email = self.email.lower()
        self.tags = [tag.lower() for tag in self.tags]
        self.seen = self.seen.replace(minute=0)


RELEASES = {
    "validator": (Model, Validated, {}),
    "validator, msgpack": (Model, Validated, {"codec": "msgpack"}),
    "validator, groups": (Model, Validated, {"groups": {"text": ["note"]}}),
    "__post_init__": (Plain, Initialized, {"shards": 2}),
    "__post_init__, groups": (Plain, Initialized, {"groups": {"text": ["note"]}}),
}


every_release = pytest.mark.parametrize("releases", RELEASES, indirect=True)


@pytest.fixture(params=RELEASES)
def releases(request, db):
    before, after, options = RELEASES[request.param]
    indexes = [Index("email", unique=True), Index("tags", each="tags", covering=["email"]), "seen"]
    old = Table("user", before, key="id", index=indexes, version=1, **options)
    old.put(db, before(id=1, email="Ann"))
    new = Table("user", after, key="id", index=indexes, version=2, **options)
    return old, new


def in_a_locking_transaction(db, new):
    with db.begin(pessimistic=True) as txn:
        new.update(txn, 1, note="once")
        new.update(txn, 1, note="twice")


WRITES = {
    "put": lambda db, new: new.put(db, new.cls(id=1, email="ann")),
    "update of the value": lambda db, new: new.update(db, 1, email="ann"),
    "update": lambda db, new: new.update(db, 1, note="new"),
    "pessimistic": in_a_locking_transaction,
}


@pytest.mark.parametrize(
    ("releases", "write"),
    # Each write meets a table with groups and one without.
    [
        *zip(itertools.cycle(name for name in RELEASES if "groups" in name), WRITES),
        *zip(itertools.cycle(name for name in RELEASES if "groups" not in name), WRITES),
    ],
    indirect=["releases"],
)
def test_a_written_row_has_the_entries_of_its_stored_values(db, releases, write):
    old, new = releases
    WRITES[write](db, new)
    report = old.check(db)
    assert (report.entries, report.problems) == (3, [])
    email = "ann" if write in ("put", "update of the value") else "Ann"
    assert old.by(db, email=email).id == 1
    with pytest.raises(UniqueViolation):
        old.insert(db, old.cls(id=2, email=email))
    assert new.check(db).is_sound == (write == "put")


def test_a_deleted_row_leaves_no_entry(db, releases):
    _, new = releases
    new.delete(db, 1)
    assert new.check(db).entries == 0


@each_value(pytest.mark.parametrize("correct", ["delete", "update"]), every_release)
def test_a_duplicate_is_reported_and_takes_no_entry_from_the_other_row(db, releases, correct):
    old, new = releases
    old.put(db, old.cls(id=2, email="ann"))
    report = new.check(db, repair=True)
    assert not report.is_sound
    assert old.check(db).problems == []
    with pytest.raises(UniqueViolation):
        new.put(db, new.cls(id=1, email="Ann"))
    new.delete(db, 1) if correct == "delete" else new.update(db, 1, email="bob")
    assert old.by(db, email="ann").id == 2
    assert old.check(db).problems == []


@pytest.mark.parametrize("kind", RELEASES)
def test_a_new_index_suits_both_releases(db, kind):
    before, after, options = RELEASES[kind]
    old, new = Table("user", before, key="id", **options), Table("user", after, key="id", unique=["email"], **options)
    old.put_many(db, [before(id=1, email="Ann"), before(id=2, email="Bob")])
    new.build_index(db, "email")
    old.delete(db, 1)
    new.put(db, after(id=2, email="Bob"))
    report = new.check(db)
    assert (report.entries, report.problems) == (1, [])


def test_a_validator_of_a_nested_value(db):
    class Address(pydantic.BaseModel):
        city: str

    class LowerAddress(Address):
        city: Annotated[str, pydantic.AfterValidator(str.lower)]

    class Before(pydantic.BaseModel):
        id: int
        home: Address

    class After(Before):
        home: LowerAddress

    old, new = (Table("user", cls, key="id", index=[Index(columns(cls).home.city)]) for cls in (Before, After))
    old.put_many(db, [Before(id=at, home=Address(city="Oslo")) for at in (1, 2)])
    new.put(db, After(id=1, home=LowerAddress(city="Oslo")))
    new.delete(db, 2)
    report = new.check(db)
    assert (report.entries, report.problems) == (1, [])


def test_a_drifted_row_without_entries_enters_a_partial_index(db):
    def release(nested):
        cls = dataclasses.make_dataclass("Team", [("id", int), ("size", int), ("leader", nested)])
        return Table("team", cls, key="id", index=[Index("size", where=columns(cls).size > 0)])

    old, new = release(Plain), release(Initialized)
    old.put(db, old.cls(1, 0, Plain(1, "Ann")))
    new.update(db, 1, size=2)
    report = new.check(db)
    assert (report.entries, report.problems) == (1, [])
