"""A read raises if, and only if, validators change the key or the index entries of its row."""

import asyncio
import dataclasses
import datetime
import enum
import random
import sys
from decimal import Decimal
from typing import Annotated

import msgspec
import pydantic
import pytest

import pytikv
from pytikv.model import Index, Max, Ref, RowError, Table, columns, multi_get
from pytikv.model.binding import validators
from pytikv.model.migrations import RenameField
from tests.model.binding.stores import PAST, change, create, managed, model, users

Lowered = Annotated[str, pydantic.AfterValidator(str.lower)]
BACKFILL = "index 'email'.*Backfill"


def pair(db, **options):
    """Return a table without the validator, and one with it. The validator changes row 1, and leaves row 2."""
    options = {"unique": ["email"], "index": ["n"], **options}
    old = managed(db, users(model, options, email=str, n=int, bio=(str, "")), *ROWS)
    return old, users(model, options, email=Lowered, n=int, bio=(Lowered, ""))


ROWS = [{"email": "Ann", "n": 1}, {"email": "bob", "n": 2, "bio": "Not Indexed"}]
READS = {
    "get": lambda db, t, id: t.get(db, id),
    "fields": lambda db, t, id: t.get(db, id, fields=["email"]),
    "get_many": lambda db, t, id: t.get_many(db, [2, id]),
    "for_update": lambda db, t, id: db.run(lambda txn: t.get_for_update(txn, id), pessimistic=True),
    "by": lambda db, t, id: t.by(db, email=ROWS[id - 1]["email"]),
    "multi_get": lambda db, t, id: multi_get(db, {t: [id]}),
    "all": lambda db, t, id: t.select(t.c.id.in_([id, 2])).all(db),
    "iter": lambda db, t, id: list(t.select(n=id).iter(db)),
    "first": lambda db, t, id: t.select(n=id).first(db),
    "one": lambda db, t, id: t.select(n=id).one(db),
    "page": lambda db, t, id: t.select(n=id).limit(5).page(db),
    "exists": lambda db, t, id: t.select(t.c.id == id, t.c.email != "").exists(db),
    "count": lambda db, t, id: t.select(t.c.n == id, t.c.email != "").count(db),
    "count_by": lambda db, t, id: t.select(n=id).count_by(db, "email"),
    "values": lambda db, t, id: t.select(n=id).values("email").all(db),
    "distinct": lambda db, t, id: t.select(n=id).values("email").distinct().all(db),
    "aggregate": lambda db, t, id: t.select(n=id).aggregate(db, last=Max("email")),
    "returning": lambda db, t, id: t.select(id=id).returning().delete(db),
}


@pytest.mark.parametrize("options", [{}, {"groups": {"more": ["bio"]}}, {"keys": "text"}, {"codec": "msgpack"}])
def test_each_read_refuses_just_the_changed_row(db, options):
    old, new = pair(db, **options)
    for name, read in READS.items():
        with pytest.raises(RowError, match=BACKFILL) as caught:
            read(db, new, 1)
        assert (name, caught.value.table, caught.value.key) == (name, "user", 1)
        assert read(db, new, 2)
    assert old.get(db, 1).email == "Ann"


class Configured(pydantic.BaseModel, str_to_lower=True):
    id: int
    email: str


class Converting(pydantic.BaseModel):
    id: int
    email: str

    @pydantic.model_validator(mode="before")
    @classmethod
    def lower(cls, given):
        return {**given, "email": given["email"].lower()}


@pydantic.dataclasses.dataclass
class Validated:
    id: int
    email: Lowered


@pytest.mark.parametrize("cls", [Configured, Converting, Validated])
def test_other_kinds_of_validators(db, cls):
    managed(db, users(model, {"unique": ["email"]}, email=str), {"email": "Ann"}, {"email": "bob"})
    new = Table("user", cls, key="id", unique=["email"])
    assert new.get(db, 2).email == "bob"
    with pytest.raises(RowError, match=BACKFILL):
        new.get(db, 1)


def test_arrow(db):
    pyarrow = pytest.importorskip("pyarrow")
    _, new = pair(db)
    # An error that passes through Arrow's stream interface may lose its class.
    with pytest.raises((RowError, pyarrow.ArrowException), match=BACKFILL):
        pyarrow.table(new.select().allow_scan().arrow(db))


def test_asyncio():
    async def read():
        old, new = (users(model, {"unique": ["email"]}, email=hint) for hint in (str, Lowered))
        async with pytikv.connect_async("embedded://:memory:") as db:
            await old.put(db, old.cls(id=1, email="Ann"))
            with pytest.raises(RowError, match=BACKFILL):
                await new.get(db, 1)
            with pytest.raises(RowError, match=BACKFILL):
                await new.select().allow_scan().all(db)

    asyncio.run(read())


def test_related_rows(db):
    def tables(hint):
        parents = users(model, {"unique": ["email"]}, email=hint)
        Post = model("Post", id=int, user=int, email=hint)
        return parents, Table("post", Post, key="id", index=["user", "email"], refs={"user": Ref(parents, "cascade")})

    parents, posts = tables(str)
    create(db, parents, posts)
    parents.put_many(db, [parents.cls(id=1, email="Ann"), parents.cls(id=2, email="bob")])
    posts.put_many(db, [posts.cls(id=1, user=1, email="ann"), posts.cls(id=2, user=2, email="Bob")])
    parents, posts = tables(Lowered)
    with pytest.raises(RowError, match=r"table 'user'.*Backfill"):
        posts.select(id=1).with_related(parents).all(db)
    with pytest.raises(RowError, match=r"table 'post'.*Backfill"):
        parents.select(id=2).with_children(posts.select()).all(db)
    parents.delete(db, 2)
    assert not posts.exists(db, 2)


def test_a_watch_refuses_the_changed_row_but_not_its_repair(db):
    old, new = pair(db)
    with new.watch(db) as changes:
        old.update(db, 1, n=5)
        with pytest.raises(RowError, match=BACKFILL):
            _ = next(changes).record
        new.update(db, 1, email="ann")
        repair = next(changes)
        assert repair.record == repair.old_record == new.cls(id=1, email="ann", n=5)


def test_without_strict_a_read_warns_and_quotes_no_values(db):
    _, new = pair(db)
    lenient = db.with_options(strict=False)
    with pytest.warns(UserWarning, match=BACKFILL) as warned:
        assert new.get(lenient, 1) == new.select(n=1).one(lenient) == new.cls(id=1, email="ann", n=1)
    assert [(one.filename, "ann" in str(one.message).lower()) for one in warned] == [(__file__, False)] * 2


REPAIRS = {
    "put": lambda db, t: t.put(db, t.cls(id=1, email="Ann", n=1)),
    "update": lambda db, t: t.update(db, 1, email="ann"),
    "query update": lambda db, t: t.select(id=1).update(db, email="ann"),
    "backfill": lambda db, t: t.select().allow_scan().backfill(db, lambda user: {"email": user.email}),
}


@pytest.mark.parametrize("repair", REPAIRS)
def test_repairs_reach_the_row(db, repair):
    _, new = pair(db)
    assert [one.row for one in new.check(db).problems] == [1]
    REPAIRS[repair](db, new)
    assert (new.by(db, email="ann").id, new.check(db).problems) == (1, [])


def test_other_writes_keep_the_stored_entries(db):
    old, new = pair(db)
    new.update(db, 1, n=new.c.n + 1)
    new.select().allow_scan().backfill(db, lambda user: {"n": user.n + 1})
    assert (old.by(db, email="Ann").n, old.check(db).problems) == (3, [])
    new.delete(db, 1)
    assert (old.by(db, email="Ann"), new.check(db).problems) == (None, [])


@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"shards": 4}])
def test_a_changed_key(db, options):
    old, new = (Table("tag", model("Tag", name=hint), key="name", **options) for hint in (str, Lowered))
    create(db, old)
    old.put_many(db, [old.cls(name="Cat"), old.cls(name="dog")])
    for read in (lambda: new.get(db, "Cat"), lambda: new.select().allow_scan().all(db)):
        with pytest.raises(RowError, match="remove the validator from the key"):
            read()
    assert (new.get(db, "dog").name, old.get(db, "Cat").name) == ("dog", "Cat")
    new.delete(db, "Cat")
    assert new.select().allow_scan().all(db) == [new.cls(name="dog")]


def test_an_expired_row_is_no_error(db):
    fields = {"until": datetime.datetime | None}
    options = {"index": ["email"], "expires": "until"}
    managed(db, users(model, options, email=str, **fields), {"email": "Ann", "until": PAST})
    new = users(model, options, email=Lowered, **fields)
    assert (new.get(db, 1), new.get_many(db, [1]), new.select().allow_scan().all(db)) == (None, [None], [])


def test_an_index_that_the_class_does_not_declare_does_not_count(db):
    pair(db)
    assert users(model, {"index": ["n"]}, email=Lowered, n=int).select(n=1).one(db).email == "ann"


def test_renamed_and_omitted_fields_of_a_covered_record(db):
    def table(city, **others):
        Home = model("Home", **{city: Lowered if city == "town" else str}, **others)
        cls = model("User", id=int, n=int, home=Home)
        return Table("user", cls, key="id", index=[Index("n", covering=["home"])])

    old = table("city", zip=int)
    managed(db, old, *({"n": 1, "home": {"city": city, "zip": 7}} for city in ("Oslo", "rome")))
    change(db, old, RenameField("user", "home.city", "town"))
    new = table("town")
    assert new.get(db, 2).home.town == "rome"
    with pytest.raises(RowError, match="index 'n'"):
        new.get(db, 1)


# --- cost -------------------------------------------------------------------------------------------------------------


def calls_of_the_check(read):
    """Return the names of the functions of `validators` that a read calls."""
    names, earlier = [], sys.getprofile()

    def note(frame, event, _):
        if event == "call" and frame.f_code.co_filename == validators.__file__ and "<" not in frame.f_code.co_name:
            names.append(frame.f_code.co_name)

    sys.setprofile(note)
    try:
        asyncio.run(read())
    finally:
        sys.setprofile(earlier)
    return names


class Color(enum.Enum):
    RED = "red"


@pytest.mark.parametrize(("hint", "expected"), [(str, []), (Lowered, ["require", "error_for", "require_page"])])
def test_only_classes_with_validators_pay_and_a_page_takes_one_comparison(hint, expected):
    table = users(model, {"unique": ["email"], "index": ["color"]}, email=hint, color=Color)

    async def read():
        async with pytikv.connect_async("embedded://:memory:") as db:
            await table.put_many(db, [table.cls(id=id, email=str(id), color=Color.RED) for id in range(20)])
            await table.get(db, 1)
            await table.get_many(db, range(20))

    asyncio.run(read())
    assert calls_of_the_check(read) == expected


# --- generated classes and rows ---------------------------------------------------------------------------------------

WORDS = ["a", "A", " a", "b", "Bb"]
CHANGES = {
    "name": [str.lower, str.strip],
    "note": [str.lower, str.strip],
    "tags": [sorted, lambda tags: tags[:1], lambda tags: [tag.lower() for tag in tags]],
    "city": [str.lower, str.strip],
    "rank": [abs, lambda rank: max(rank, 0)],
}
INDEXES = [
    (lambda c: Index(c.name), lambda row: row["name"]),
    (lambda c: Index(c.name.lower()), lambda row: row["name"].lower()),
    (lambda c: Index(c.home.city), lambda row: row["city"]),
    (lambda c: Index("tags", each="tags"), lambda row: set(row["tags"])),
    (lambda c: Index("rank", covering=["note"]), lambda row: (row["rank"], row["note"])),
    (lambda c: Index("group", covering=["home"]), lambda row: row["city"]),
    (lambda c: Index("note", where=(c.rank >= 0) & (c.name != "b")), lambda row: is_ranked(row) and row["note"]),
]
"""Each index, and the reference model: what its entries contain of a row."""


def is_ranked(row):
    return row["rank"] >= 0 and row["name"] != "b"


def drawn_class(kind, name, fields, changes):
    """Return a class that applies functions to some of its fields."""
    changes = {field: function for field, function in changes.items() if field in fields}

    def hook(self):
        for field, function in changes.items():
            setattr(self, field, function(getattr(self, field)))

    namespace = {"__post_init__": hook} if changes else {}
    if kind == "dataclass":
        return dataclasses.make_dataclass(name, fields.items(), namespace=namespace)
    if kind == "struct":
        return msgspec.defstruct(name, list(fields.items()), namespace=namespace, rename="upper")
    for field, function in changes.items():
        fields = fields | {field: Annotated[fields[field], after(function)]}
    return model(name, **fields)


def after(function):
    return pydantic.AfterValidator(lambda value: function(value))


@pytest.mark.parametrize("seed", range(24))
def test_generated_validators_indexes_and_rows(db, seed):
    draw = random.Random(seed)
    kind, codec = ("dataclass", "struct", "model")[seed % 3], draw.choice(["json", "msgpack"])
    indexes = [INDEXES[seed % len(INDEXES)]]
    indexes += draw.sample([one for one in INDEXES if one not in indexes], draw.randrange(3))
    changes = {field: draw.choice(CHANGES[field]) for field in draw.sample(sorted(CHANGES), 3)}

    def table_with(changes):
        Home = drawn_class(kind, "Home", {"city": str}, changes)
        fields = {"id": int, "group": int, "name": str, "note": str, "tags": list[str], "home": Home, "rank": int}
        cls = drawn_class(kind, "Row", fields, changes)
        return Table("row", cls, key="id", codec=codec, index=[make(columns(cls)) for make, _ in indexes]), Home

    (old, Home), (new, _) = table_with({}), table_with(changes)
    create(db, old)
    changed = []
    for id in range(12):
        row = {field: draw.choice(WORDS) for field in ("name", "note", "city")}
        row |= {"tags": draw.sample(WORDS, draw.randrange(3)), "rank": draw.randint(-1, 2)}
        read = row | {field: function(row[field]) for field, function in changes.items()}
        if any(entries(row) != entries(read) for _, entries in indexes):
            changed.append(id)
        old.put(db, old.cls(id=id, group=0, home=Home(city=row.pop("city")), **row))

    def is_refused(read, *arguments):
        try:
            read(db, *arguments)
        except RowError as error:
            return "Backfill" in str(error)
        return False

    assert [id for id in range(12) if is_refused(new.get, id)] == changed
    assert [id for id in range(12) if is_refused(new.select(new.c.id >= id, new.c.id <= id).all)] == changed
    assert [one.row for one in new.check(db).problems] == changed

    fields = ("name", "note", "tags", "home", "rank")
    new.select().allow_scan().backfill(db, lambda row: {field: getattr(row, field) for field in fields})
    assert (len(new.select().allow_scan().all(db)), new.check(db).problems) == (12, [])


def test_a_validator_may_give_a_covered_field_an_equal_value(db):
    class Item(pydantic.BaseModel):
        id: int
        shop: str = "a"
        price: Annotated[Decimal, pydantic.AfterValidator(lambda value: value.quantize(Decimal("0.01")))] = Decimal(0)

    items = Table("item", Item, key="id", index=[Index("shop", covering=["price"])])
    items.put(db, Item(id=1))
    assert items.get(db, 1).price == 0
