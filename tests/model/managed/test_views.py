"""A class is a view of the stored schema, which governs its writes."""

import concurrent.futures
import dataclasses
import datetime
import decimal
import enum
import itertools
import multiprocessing
import pickle
import uuid
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from pytikv.errors import TransactionAborted
from pytikv.model import (
    CheckViolation,
    Has,
    Index,
    Migrations,
    Ref,
    ReferenceViolation,
    RowError,
    SchemaError,
    Sequence,
    StaleRow,
    Table,
    UniqueViolation,
    columns,
)
from pytikv.model.bulk import load
from pytikv.model.migrations import AddCheck, AddField, AlterField, AlterTable, DropField, RenameField
from pytikv.model.migrations.runner.schema_table import table_of
from pytikv.model.migrations.steps.renames import DropName
from pytikv.model.schemas.declared import schema_of
from tests.model.managed.stores import KINDS, change, create, dataclass, model, stored, struct, validating_model
from tests.support.cases import in_turn

PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)


def users(kind=dataclass, options=None, /, **fields):
    return Table("user", kind("User", id=int, **fields), key="id", **(options or {}))


def managed(db, table, *rows):
    create(db, table)
    table.put_many(db, [table.cls(id=id, **row) for id, row in enumerate(rows, 1)])
    return table


def test_one_table_serves_stores_at_different_migrations(new_place):
    table = users(email=str, plan=(str, "pro"))
    with new_place().connect() as plain, new_place().connect() as same, new_place().connect() as renamed:
        create(same, table)
        change(renamed, managed(renamed, users(mail=str), {"mail": "old"}), RenameField("user", "mail", "email"))
        change(renamed, table, AddField("user", "plan", str, missing="free"))
        for db, name in 2 * [(plain, "email"), (same, "email"), (renamed, "mail")]:
            row = table.put(db, table.cls(id=2, email="new"))
            assert (table.get(db, 2), stored(db, table, 2)) == (row, {"id": 2, name: "new", "plan": "pro"})
        assert table.get(renamed, 1) == table.cls(id=1, email="old", plan="free")


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("kind", "options"), in_turn(KINDS, [{}, {"keys": "text"}, {"codec": "msgpack", "compress": True}])
)
def test_flat_rows_get_their_stored_names_in_batches_and_loads(db, kind, options):
    options = options | {"prefix": repr(options).encode()}
    old = managed(
        db,
        users(dataclass, options | {"unique": ["mail"]}, mail=str, n=str, fax=str),
        {"mail": "1", "n": "", "fax": ""},
    )
    steps = RenameField("user", "mail", "email"), DropField("user", "n"), AddField("user", "n", int, missing=7)
    change(db, old, *steps, DropField("user", "fax", fill="none").announce)
    new = users(kind, options | {"unique": ["email"]}, email=str, n=(int, 0))
    rows = [new.cls(id=id, email=str(id) * 200) for id in range(2, 9)]
    new.put(db, rows[0])
    with db.batch() as writer:
        writer.put(new, rows[1])
    assert load(db, new, rows[2:], max_bytes=800).is_complete
    for row in rows:
        assert stored(db, old, row.id) == {"id": row.id, "mail": row.email, "n~2": 0, "fax": "none"}
        assert new.by(db, email=row.email) == row
    assert new.select().values("n").limit(2).all(db) == [new.get(db, 1).n, 0] == [7, 0]
    assert new.check(db).problems == []


def test_a_field_or_an_index_that_the_schema_lacks_is_an_error(db):
    old, rename = managed(db, users(mail=str, fax=(str, "")), {"mail": "a"}), RenameField("user", "mail", "email")
    reflected = Table.reflect(db, "user")
    change(db, old, rename)
    assert old.get(db, 1).mail == users(email=str).get(db, 1).email == reflected.get(db, 1)["mail"] == "a"
    change(db, old, DropName(rename), DropField("user", "fax"))
    wrong = {"renamed to 'email'": old, "was dropped": users(fax=(str, "")), "not in its schema": users(age=(int, 0))}
    wrong["index 'email'"] = users(dataclass, {"index": ["email"]}, email=str)
    for text, table in wrong.items():
        for call in (table.get, table.exists, table.delete):
            with pytest.raises(SchemaError, match=text):
                call(db, 1)
    with pytest.raises(SchemaError, match="reflect it again"):
        reflected.get(db, 1)


@pytest.mark.parametrize("was_managed", [True, False])
def test_a_commit_notices_a_new_schema(db, was_managed):
    table = users()
    if was_managed:
        create(db, table)
    txn = db.begin()
    table.put(txn, table.cls(id=1))
    if not was_managed:
        create(db, table)
    change(db, table, AddField("user", "plan", str, missing="free"))
    with pytest.raises(TransactionAborted):
        txn.commit()
    assert table.get(db, 1) is None


@pytest.mark.parametrize(
    ("narrow", "wide", "good", "bad"),
    [
        (int, int | None, 1, None),
        (Literal["a"], str, "a", "b"),
        (Annotated[int, msgspec.Meta(ge=0)], int, 0, -1),
        (set[int], list[int], [1], [1, 1]),
        (dict[str, list[int]], dict[str, list[int | str]], {"a": [1]}, {"a": ["1"]}),
        (Annotated[decimal.Decimal, pydantic.Field(max_digits=1)], decimal.Decimal, *map(decimal.Decimal, (1, 10))),
    ],
)
def test_a_wider_class_writes_only_what_the_schema_allows(db, narrow, wide, good, bad):
    create(db, users(value=narrow))
    script = users(value=wide)
    script.put(db, script.cls(id=1, value=good))
    for write in (lambda: script.put(db, script.cls(id=1, value=bad)), lambda: script.update(db, 1, value=bad)):
        with pytest.raises(RowError, match="stored schema allows") as caught:
            write()
        assert (caught.value.field, caught.value.key) == ("value", 1)


def test_a_new_value_waits_for_finish_and_a_tightening_binds_omitted_fields(db):
    old, step = (
        managed(db, users(state=Literal["a"] | None), {"state": None}),
        AlterField("user", "state", Literal["a", "b"]),
    )
    change(db, old, step.announce)
    new, script = users(state=Literal["a", "b"]), users()
    with pytest.raises(RowError, match="after pytikv schema finish"):
        new.put(db, new.cls(id=2, state="b"))
    change(db, old, step.enforce)
    with pytest.raises(RowError, match="state"):
        script.put(db, script.cls(id=2))
    assert new.update(db, 1, state="a").state == "a"


@pytest.mark.parametrize("groups", [{}, {"large": ["photo"]}])
def test_a_required_field_that_the_class_omits_needs_a_fill(db, groups):
    options = {"prefix": b"g" * len(groups), "codec": "msgpack"}
    old = managed(db, users(dataclass, options | {"groups": groups}, photo=bytes), {"photo": b"own"})
    new = users(dataclass, options)
    with pytest.raises(RowError, match="'photo' is required"):
        new.put(db, new.cls(id=2))
    change(db, old, DropField("user", "photo", fill=b"fill").announce)
    new.put_many(db, [new.cls(id=1), new.cls(id=2)])
    with db.batch() as writer:
        writer.put(new, new.cls(id=3))
    assert [row.photo for row in old.get_many(db, [1, 2, 3])] == [b"own", b"fill", b"fill"]


def test_an_omitted_group_stays_until_its_row_is_deleted(db):
    whole = managed(db, users(dataclass, {"groups": {"large": ["scan"]}}, n=(int, 0), scan=(str, "")), {"scan": "x"})
    script = users(n=int)
    script.put(db, script.cls(id=1, n=1))
    assert stored(db, whole, 1) == {"id": 1, "n": 1, "scan": "x"}
    script.delete(db, 1)
    assert stored(db, whole, 1) == {}


def test_records_in_containers_keep_their_omitted_fields(db):
    Line, Seen = dataclass("Line", id=str, count=int, note=(str, "")), model("Line", id=str, count=int)
    lines = [Line(id=id, count=1, note=f"of {id}") for id in "abc"]
    whole = users(lines=list[Line], named=dict[str, Line], pair=tuple[int, Line | None])
    managed(db, whole, {"lines": lines, "named": {"x": lines[0]}, "pair": (1, lines[1])})
    script = users(model, lines=list[Seen], named=dict[str, Seen], pair=tuple[int, Seen | None])
    new, moved, changed = Seen(id="d", count=1), Seen(id="c", count=1), Seen(id="a", count=2)
    script.put(db, script.cls(id=1, lines=[new, moved, changed], named={"x": changed, "y": new}, pair=(2, new)))
    row = whole.get(db, 1)
    assert [one.note for one in (*row.lines, *row.named.values(), row.pair[1])] == [
        "",
        "of c",
        "of a",
        "of a",
        "",
        "of b",
    ]


def test_an_omitted_value_of_an_element_without_an_id_is_neither_lost_nor_moved(db):
    Line, Seen = dataclass("Line", count=int, sku=str, off=(int, 0)), dataclass("Line", count=int, sku=str)
    whole, script = managed(db, users(lines=list[Line])), users(lines=list[Seen])
    before = {(1, "tv"): 500, (2, "pen"): 0}
    for pairs in itertools.permutations([*before, (1, "pen"), (3, "tv")], 2):
        whole.put(db, whole.cls(id=1, lines=[Line(count=n, sku=sku, off=off) for (n, sku), off in before.items()]))
        lines = [Seen(count=n, sku=sku) for n, sku in pairs]
        if (1, "tv") in pairs:
            script.update(db, 1, lines=lines)
            assert [line.off for line in whole.get(db, 1).lines] == [before.get(pair, 0) for pair in pairs]
        else:
            with pytest.raises(RowError, match=r"lines.*'off'"):
                script.put(db, script.cls(id=1, lines=lines))
    script.update(db, 1, lines=[])


def test_the_advice_for_an_element_without_an_id_works(db):
    Line, Seen = dataclass("Line", sku=str, off=(int, 0)), dataclass("Line", sku=str)
    lines = [Line(sku="tv", off=5), Line(sku="tv", off=6), Line(sku="pen", off=1), Line(sku="ink")]
    whole, old = managed(db, users(lines=list[Line]), {"lines": lines}), users(lines=list[Seen])

    def write(skus):
        old.update(db, 1, lines=[Seen(sku=sku) for sku in skus.split()])
        return [line.off for line in whole.get(db, 1).lines]

    assert write("tv tv pen pad") == [5, 6, 1, 0]
    with pytest.raises(RowError, match="remove the element and all that look like it"):
        write("tv car pen pad")
    assert (write("pen pad"), write("tv car pen pad")) == ([1, 0], [0, 0, 1, 0])


def test_elements_that_look_alike_are_not_confused_until_their_field_is_to_be_dropped(db):
    Line, Seen = dataclass("Line", sku=str, size=(str, "")), dataclass("Line", sku=str)
    whole = managed(db, users(lines=list[Line]), {"lines": [Line(sku="t", size=size) for size in "SL"]})
    new = users(lines=list[Seen])
    with pytest.raises(RowError, match="'size'"):
        new.update(db, 1, lines=[Seen(sku="t")])
    change(db, whole, DropField("user", "lines.size").announce)
    new.update(db, 1, lines=[Seen(sku="t"), Seen(sku="u")])
    assert [line.size for line in whole.get(db, 1).lines] == ["S", ""]


@pytest.mark.parametrize("kind", [dataclass, validating_model])
def test_extra_members_of_nested_models_survive_a_view_and_a_backfill(db, kind):
    class Open(pydantic.BaseModel, extra="allow"):
        n: int = 0

    whole = managed(db, users(model, one=Open, many=list[Open]), {"one": Open(x=1), "many": [Open(y=2)]})
    Closed = dataclass("Open", n=int) if kind is dataclass else model("Open", n=int)
    view = users(kind, one=Closed, many=list[Closed])
    view.put(db.with_options(strict=True), view.get(db, 1))
    everything = table_of(schema_of(whole)).select().allow_scan()
    everything.backfill(db, lambda row: {"one": row.one | {"n": 1}, "many": [row.many[0] | {"n": 1}]})
    assert whole.get(db, 1) == whole.cls(id=1, one=Open(n=1, x=1), many=[Open(n=1, y=2)])
    whole.update(db, 1, one=Open(), many=[Open()])
    assert stored(db, whole, 1) == {"id": 1, "one": {"n": 0}, "many": [{"n": 0}]}


def test_a_validator_sees_that_a_row_lacks_a_field_whatever_else_has_changed(db):
    class User(pydantic.BaseModel):
        id: int
        name: str
        shown: str = ""

        @pydantic.model_validator(mode="before")
        @classmethod
        def _of_old_rows(cls, members):
            return {"shown": members["name"], **members}

    old = managed(db, users(nick=str), {"nick": "Ann"})
    change(db, old, AddField("user", "shown", str, missing=""), RenameField("user", "nick", "name"))
    assert Table("user", User, key="id").get(db, 1).shown == "Ann"


class Card(msgspec.Struct, tag="card"):
    number: str
    holder: str = ""


class Cash(msgspec.Struct, tag="cash"):
    at: datetime.date
    holder: str = ""


def test_a_record_of_a_union_inherits_nothing_from_another(db):
    whole = managed(db, users(struct, paid=Card | Cash), {"paid": Card("1", "Ann")})
    card = msgspec.defstruct("Card", [("number", str)], tag="card")
    cash = msgspec.defstruct("Cash", [("at", datetime.date)], tag="cash")
    script = users(struct, paid=card | cash)
    script.update(db, 1, paid=card("2"))
    assert whole.get(db, 1).paid == Card("2", "Ann")
    script.update(db, 1, paid=cash(PAST.date()))
    assert whole.get(db, 1).paid == Cash(PAST.date())


@dataclasses.dataclass
class Node:
    day: datetime.date
    below: "list[Node]"


class Color(enum.Enum):
    RED = "red"


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_table_from_a_schema_has_typed_values_and_changes_no_others(db, codec):
    day = PAST.date()
    values = {
        "color": Color.RED,
        "at": PAST,
        "tags": {"a", "b"},
        "code": uuid.UUID(int=1),
        "price": decimal.Decimal("1.50"),
    }
    values |= {
        "blob": b"\xff",
        "pair": (1, 2.0),
        "by_day": {day: 1},
        "paid": Cash(day),
        "tree": Node(day, [Node(day, [])]),
    }
    types = {name: type(value) for name, value in values.items()}
    types |= {"tags": set[str], "pair": tuple[int, float], "by_day": dict[datetime.date, int], "paid": Card | Cash}
    indexes = [Index("color", covering=["price"]), "at", Index("tags", each="tags"), "code", "price", "blob", "pair"]
    declared = managed(db, users(struct, {"codec": codec, "index": indexes}, n=(int, 0), **types), values)
    table = pickle.loads(pickle.dumps(table_of(schema_of(declared))))
    row = msgspec.structs.asdict(table.get(db, 1))
    plain = {
        "color": "red",
        "paid": {"type": "cash", "at": day, "holder": ""},
        "tree": dataclasses.asdict(values["tree"]),
    }
    assert row == values | plain | {"id": 1, "n": 0}
    table.select().allow_scan().backfill(db, lambda old: {"n": 1, "tree": old.tree, "paid": old.paid})
    assert declared.get(db, 1) == declared.cls(id=1, n=1, **values)
    assert declared.check(db).problems == []


def test_extra_fields_show_omitted_fields_but_no_dropped_ones(db):
    class Open(pydantic.BaseModel, extra="allow"):
        id: int

    class Whole(Open):
        fax: str = "f"
        token: str = "t"

    whole, script, closed = (
        managed(db, Table("user", Whole, key="id"), {"pet": "cat"}),
        Table("user", Open, key="id"),
        users(),
    )
    change(db, whole, DropField("user", "fax"))
    closed.put(db, closed.cls(id=1))
    assert script.get(db, 1) == Open(id=1, pet="cat", token="t")
    with pytest.raises(RowError, match="token"):
        script.put(db, Open(id=1, token=5))
    script.put(db, Open(id=1, car="old"))
    assert stored(db, whole, 1) == {"id": 1, "token": "t", "car": "old"}
    script.put(db, Open(id=1, token="put"))
    assert stored(db, whole, 1) == {"id": 1, "token": "put"}
    script.update(db, 1, token="updated")
    assert stored(db, whole, 1) == {"id": 1, "token": "updated"}
    with pytest.raises(RowError, match="fax"):
        script.put(db, Open(id=1, fax="f"))


def test_a_class_keeps_its_own_rules_before_finish(db):
    fields = {"n": int, "version": (int, 0)}
    old = managed(db, users(**fields), {"n": -1}, {"n": 1})
    change(db, old, AddCheck("user", "n", old.c.n >= 0).announce, AlterTable("user", revision="version").announce)
    new = Table("user", old.cls, key="id", checks={"n": old.c.n >= 0}, revision="version")
    with pytest.raises(CheckViolation):
        new.update(db, 2, n=-1)
    assert len(load(db, new, [new.cls(id=3, n=-1)], max_errors=1).errors) == 1
    assert old.update(db, 2, n=-1).version == 0
    assert new.put(db, new.cls(id=1, n=-1)).version == 1
    with pytest.raises(StaleRow):
        new.put(db, new.cls(id=1, n=1))


def test_an_index_with_code_serves_until_its_adoption_is_finished(db, tmp_path):
    old = users(dataclass, {"unique": [Index("email", where=lambda user: user.id > 0)]}, email=str)
    new = Table("user", old.cls, key="id", unique=[Index("email", where=old.c.id > 0)])
    old.put(db, old.cls(id=0, email="a"))
    migrations = Migrations(tmp_path)
    migrations.make([new], "initial")
    migrations.apply(db)
    with db.batch() as writer:
        writer.put(old, old.cls(id=1, email="a"))
    assert (old.by(db, email="a").id, new.check(db).problems) == (1, [])
    migrations.finish(db)
    with pytest.raises(SchemaError, match="function or a property"):
        old.by(db, email="a")


def test_a_release_that_declares_restrict_does_not_cascade(db):
    old, new, Pet = users(), users(), dataclass("Pet", id=int)
    pets = [Table("pet", Pet, key="id", refs={"id": ref}) for ref in (Ref(old, "cascade"), Ref(new))]
    create(db, old, pets[0])
    old.put(db, old.cls(id=1))
    pets[0].put(db, Pet(id=1))
    with pytest.raises(ReferenceViolation):
        new.delete(db, 1)
    assert old.delete(db, 1)


def test_a_field_without_a_type_shows_no_dropped_member(db):
    whole = managed(db, users(struct, paid=Card), {"paid": Card("1", "Ann")})
    assert users(paid=Any).get(db, 1).paid["holder"] == "Ann"
    change(db, whole, DropField("user", "paid.holder"))
    with pytest.raises(SchemaError, match="declare their class"):
        users(paid=Any).get(db, 1)


def test_entries_come_from_stored_values_and_not_from_a_validator(db):
    whole = managed(db, users(dataclass, {"unique": ["email"]}, email=str, n=(int, 0)), {"email": "A"})
    lowering = users(model, {"unique": ["email"]}, email=Annotated[str, pydantic.AfterValidator(str.lower)], n=int)
    assert lowering.update(db, 1, n=1).email == "a"
    assert whole.by(db, email="A").n == 1
    assert [(one.row, "reads with 'a'" in one.reason) for one in lowering.check(db).problems] == [(1, True)]
    with pytest.raises(SchemaError, match="validator"):
        lowering.by(db.with_options(strict=True), email="A")
    lowering.put(db, lowering.get(db, 1))
    assert (whole.by(db, email="a").n, lowering.check(db).problems) == (1, [])


def test_a_script_keeps_an_index_of_expressions_over_fields_that_it_omits(db):
    Home = dataclass("Home", city=str)
    User = dataclass("User", id=int, email=str, home=(Home | None, None), is_gone=(bool, False))
    c = columns(User)
    whole = Table(
        "user",
        User,
        key="id",
        unique=[Index(c.email.lower(), where=c.is_gone.in_([False]))],
        index=[Index(c.home.city)],
    )
    managed(db, whole, {"email": "A", "home": Home(city="Oslo")}, {"email": "b", "is_gone": True})
    change(db, whole, RenameField("user", "home.city", "town"))
    script = users(email=str)
    with pytest.raises(UniqueViolation):
        script.put(db, script.cls(id=3, email="a"))
    script.put_many(db, [script.cls(id=1, email="C"), script.cls(id=2, email="c")])
    assert whole.select(c.home.city == "Oslo").one(db).email == "C"
    assert whole.check(db).problems == []


def test_a_revision_binds_a_class_that_does_not_declare_it(db):
    managed(db, users(dataclass, {"revision": "version"}, version=(int, 0)), {})
    script = users(version=(int, 0))
    with pytest.raises(StaleRow):
        script.put(db, script.cls(id=1))
    for value in (5, script.c.version + 4):
        with pytest.raises(RowError, match="is the revision"):
            script.update(db, 1, version=value)


def test_ids_fill_a_renamed_key(db):
    old = Table("user", dataclass("User", id=(int | None, None)), key="id", ids=Sequence("user"))
    create(db, old)
    change(db, old, RenameField("user", "id", "number"))
    new = Table("user", dataclass("User", number=(int | None, None)), key="number", ids=Sequence("user"))
    assert old.get(db, new.insert(db, new.cls()).number) == old.cls(id=1)


@pytest.mark.parametrize("on_delete", ["cascade", "set_null", "restrict"])
def test_a_delete_follows_references_that_the_program_does_not_declare(db, on_delete):
    parents = users()
    Post = dataclass("Post", id=int, author=int | None, text=(str, "kept"))
    posts = Table("post", Post, key="id", index=["author"], refs={"author": Ref(parents, on_delete)})
    create(db, parents, posts)
    parents.put(db, parents.cls(id=1))
    posts.put(db, Post(id=1, author=1))
    change(db, posts, RenameField("post", "author", "writer"))
    assert parents.select(Has(posts)).with_children(posts).allow_scan().all(db) == [
        (parents.cls(id=1), [posts.get(db, 1)])
    ]
    parents, posts = users(), Table("post", dataclass("Post", id=int, writer=int | None), key="id")
    with pytest.raises(ReferenceViolation):
        posts.update(db, 1, writer=2)
    if on_delete == "restrict":
        with pytest.raises(ReferenceViolation, match="writer"):
            parents.delete(db, 1)
    else:
        parents.delete(db, 1)
        assert stored(db, posts, 1) == ({} if on_delete == "cascade" else {"id": 1, "author": None, "text": "kept"})


def test_a_batch_orders_its_writes_by_references_that_the_program_does_not_declare(db):
    parents, Note = users(), dataclass("Note", id=int, author=int, text=(str, ""))
    whole = Table("note", Note, key="id", index=["author"], refs={"author": Ref(parents, "cascade")})
    create(db, parents, whole)
    parents.put(db, parents.cls(id=1))
    whole.put(db, Note(id=1, author=1, text="kept"))
    parents, notes = users(), Table("note", dataclass("Note", id=int, author=int), key="id")
    with db.batch() as writer:
        writer.put(parents, parents.cls(id=2))
        writer.put(notes, notes.cls(id=1, author=2))
        writer.delete(parents, 1)
    assert (writer.result.errors, whole.get(db, 1)) == ({}, Note(id=1, author=2, text="kept"))


def test_a_sweep_removes_the_entries_of_all_indexes(db):
    whole = users(dataclass, {"expires": "until", "unique": ["token"]}, until=datetime.datetime, token=str)
    change(db, managed(db, whole, {"until": PAST, "token": "t"}), RenameField("user", "until", "end"))
    assert users(dataclass, {"expires": "end"}, end=datetime.datetime).sweep(db).changed == 1
    assert not any(whole.schema.is_entry(key) for key, _ in db.snapshot().scan(b"", b"\xff"))


@dataclasses.dataclass
class Member:
    id: int
    email: str
    plan: str = "pro"


def _with_plan(member):
    return {"email": member.email + member.plan}


@pytest.mark.long
def test_a_watch_and_workers_show_the_schema(new_place, monkeypatch):
    monkeypatch.setattr("pytikv.model.catalog.leases.LEASE_S", 0.05)
    with new_place("served v2").connect() as db:
        old = managed(db, users(dataclass, {"prefix": b"w"}, mail=str), {"mail": "a"})
        change(db, old, RenameField("user", "mail", "email"), AddField("user", "plan", str, missing="free"))
        members = Table("user", Member, key="id", prefix=b"w")
        spawn = multiprocessing.get_context("spawn")
        with members.watch(db) as changes, concurrent.futures.ProcessPoolExecutor(1, spawn) as pool:
            members.select().allow_scan().backfill(db, _with_plan, executor=pool)
            assert members.check(db, executor=pool).rows == 1
            first = next(iter(changes))
            assert (first.old_record, first.record) == (Member(1, "a", "free"), Member(1, "afree", "free"))
