"""Calls that are easy to get wrong: unset keys, racing inserts, tuples, shared transactions and huge conditions."""

import asyncio
import dataclasses
import enum
import functools
import gc
import operator
import pickle
import sys
import typing
import uuid

import pytest
from google.protobuf import descriptor_pb2

import pytikv
from pytikv.errors import DeadlineExceeded, InvalidArgument, KeyLocked, WriteConflict, WrongType
from pytikv.model import (
    Desc,
    Index,
    RowError,
    RowExists,
    SchemaError,
    Sequence,
    Table,
    UniqueViolation,
    columns,
)
from pytikv.model.batch import multi_get
from pytikv.model.migrations import CreateTable, Field
from pytikv.model.queries.language.conditions import MAX_DEPTH
from tests.model.rows.batch_writes import failing_batch
from tests.support.cases import each_pair, each_value
from tests.support.rivals import as_rival
from tests.support.table_parts import layout_of, row_key_of
from tests.support.unstored_tables import put_unstored


@dataclasses.dataclass
class User:
    id: int
    email: str
    deleted: bool = False
    tags: list[str] | None = None
    token: uuid.UUID | None = None


users = Table("user", User, key="id", unique=["email"])


@pytest.fixture(params=["embedded", "served v2"])
def place(request, new_place):
    return new_place(request.param)


# --- unset keys ---


@dataclasses.dataclass
class Order:
    customer: int
    total: int
    id: int | None = None
    parent: int | None = None


@pytest.mark.parametrize("key", [("customer", "id"), ("id", "customer"), ("customer", "parent")])
def test_a_record_with_an_unset_key_replaces_no_row(db, key):
    orders = Table("order", Order, key=key)
    refused = functools.partial(pytest.raises, RowError, match="still has its default None")
    with refused():
        orders.put_many(db, [Order(1, 30), Order(1, 40)])
    orders.put(db, Order(1, 30))
    with refused():
        orders.put(db, Order(1, 40))
    with failing_batch(db) as batch:
        for order in (Order(1, 40), Order(2, 50), Order(2, 60)):
            batch.put(orders, order)
    assert ["still has its default None" in str(error) for error in batch.result.errors.values()] == [True, True]
    assert orders.select().all(db) == [Order(1, 30), Order(2, 50)]
    assert orders.update(db, layout_of(orders).key_of(Order(1, 0)), total=50) == Order(1, 50)


def test_none_in_a_leading_field_of_the_key_is_a_value(db):
    orders = Table("order", Order, key=("parent", "customer"))
    orders.put(db, Order(1, 30))
    assert orders.put(db, Order(1, 40)) == orders.get(db, (None, 1))


@pytest.mark.parametrize("default", [0, -1, 2])
def test_ids_fill_any_constant_default(db, default):
    note = dataclasses.make_dataclass("Note", [("text", str), ("id", int, default)])
    notes = Table("note", note, key="id", ids=Sequence("note"))
    stored = [notes.put(db, note("a")), *notes.insert_many(db, [note("b"), note("c")])]
    with db.batch() as batch:
        batch.put(notes, note("d"))
    notes.put_many(db, stored)
    assert [row.text for row in notes.select().iter(db)] == list("abcd")
    assert notes.get(db, default) is None


def test_a_record_with_a_revision_keeps_its_default_id(db):
    note = dataclasses.make_dataclass("Note", [("text", str), ("id", int, 0), ("rev", int, 0)])
    row = note("a", 0, 1)
    put_unstored(db, Table("note", note, key="id", revision="rev"), row)
    notes = Table("note", note, key="id", revision="rev", ids=Sequence("note"))
    assert notes.put(db, row) == note("a", 0, 2)


# --- get or insert ---


@each_value(
    pytest.mark.parametrize("other", [User(1, "other"), User(2, "ada")], ids=["key", "unique value"]),
    pytest.mark.parametrize("place", ["embedded", "served v2"], indirect=True),
)
def test_run_starts_again_after_a_row_that_is_newer_than_its_snapshot(place, other):
    def get_or_insert(txn):
        found = users.get(txn, 1) or users.by(txn, email="ada")
        if found is None:
            with as_rival():
                users.put(db, other)
        return found or users.insert(txn, User(1, "ada"))

    with place.connect() as db:
        assert db.run(get_or_insert, pessimistic=True) == other


def insert_twice(txn):
    users.insert(txn, User(2, "bob"))
    users.insert(txn, User(3, "bob"))


@pytest.mark.parametrize(
    "work",
    [
        lambda txn: users.insert(txn, User(1, "bob")),
        lambda txn: users.insert(txn, User(2, "ada")),
        lambda txn: users.insert_many(txn, [User(2, "bob"), User(3, "bob")]),
        lambda txn: users.insert_many(txn, [User(2, "bob"), User(2, "eve")]),
        insert_twice,
    ],
)
def test_run_does_not_start_again_after_a_row_that_it_could_see(db, work):
    users.put(db, User(1, "ada"))
    attempts = []

    def attempt(txn):
        attempts.append(txn)
        with as_rival():
            users.update(db, 1, tags=[str(len(attempts))])
        work(txn)

    with pytest.raises((RowExists, UniqueViolation)) as caught:
        db.run(attempt, pessimistic=True)
    assert len(attempts) == 1
    assert not caught.value.retryable


def test_by_for_update_reads_the_newest_row_and_locks_a_free_value(place):
    with place.connect() as db, db.begin(pessimistic=True, isolation="SI") as txn:
        with as_rival():
            ada = users.put(db, User(1, "ada"))
        assert users.by(txn, email="ada") is None
        assert users.by_for_update(txn, email="ada") == users.by_for_update(txn, id=1) == ada
        assert users.by_for_update(txn, email="bob") is None
        free = layout_of(users).unique_key(users.schema.indexes["email"], ["bob"])
        for key in (free, row_key_of(users, 1)):
            with db.begin(pessimistic=True) as other, pytest.raises(KeyLocked):
                other.lock_keys([key], wait=0)
        with pytest.raises(WrongType, match="needs a transaction"):
            users.by_for_update(db, email="ada")


def test_by_for_update_makes_an_optimistic_transaction_conflict(db):
    txn = db.begin()
    assert users.by_for_update(txn, email="ada") is None
    users.put(txn, User(2, "bob"))
    users.put(db, User(1, "ada"))
    with pytest.raises(WriteConflict):
        txn.commit()


@pytest.mark.parametrize("find", [users.by, users.by_for_update], ids=["by", "by_for_update"])
def test_racing_requests_end_with_one_row(place, find):
    async def request(txn, id):
        return await find(txn, email="ada") or await users.insert(txn, User(id, "ada"))

    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            found = await asyncio.gather(*(db.run(request, id, pessimistic=True) for id in range(6)))
            assert found == [await users.by(db, email="ada")] * 6

    asyncio.run(main())


# --- tasks that share a transaction ---


@pytest.mark.parametrize("is_pessimistic", [False, True])
def test_gathered_calls_run_one_after_another(place, is_pessimistic):
    async def listed(rows):
        return [row.id async for row in rows]

    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            txn = await db.begin(pessimistic=is_pessimistic)
            results = await asyncio.gather(
                txn.get(b"a"),
                users.insert(txn, User(1, "ada")),
                txn.put(b"a", b"1"),
                users.insert(txn, User(2, "ada")),
                users.update(txn, 1, deleted=True),
                txn.get(b"a"),
                users.select().count(txn),
                users.insert(txn, User(3, "eve")),
                txn.commit(),
                return_exceptions=True,
            )
            assert isinstance(results.pop(3), UniqueViolation)
            assert results == [None, User(1, "ada"), None, User(1, "ada", True), b"1", 1, User(3, "eve"), None]
            async with db.begin(pessimistic=is_pessimistic) as txn:
                loops = listed(users.select().iter(txn)), listed(users.select().using("email").iter(txn))
                assert await asyncio.gather(*loops, users.exists(txn, 2)) == [[1, 3], [1, 3], False]
            assert (await users.check(db)).problems == []

    asyncio.run(main())


@pytest.mark.parametrize("is_savepoint_first", [False, True])
@pytest.mark.parametrize("other", ["row", "pair"])
def test_a_savepoint_drops_no_write_of_a_call_that_takes_turns_with_it(place, other, is_savepoint_first):
    async def undone(txn):
        async with txn.savepoint() as savepoint:
            await users.insert(txn, User(1, "ada"))
            await users.insert(txn, User(2, "eve"))
            savepoint.rollback()

    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            # The catalog is read now, so that the calls below wait only in the transaction.
            await users.put(db, User(0, "first"))
            async with db.begin(pessimistic=True) as txn:
                write = users.insert(txn, User(3, "kim")) if other == "row" else txn.put(b"a", b"1")
                calls = [undone(txn), write] if is_savepoint_first else [write, undone(txn)]
                results = await asyncio.gather(*calls, return_exceptions=True)
            errors = [result for result in results if isinstance(result, Exception)]
            assert all(isinstance(error, InvalidArgument) and "savepoint" in str(error) for error in errors)
            is_stored = await users.exists(db, 3) or await db.snapshot().get(b"a") is not None
            assert is_stored == (results[calls.index(write)] not in errors)

    asyncio.run(main())


def test_a_waiting_call_can_be_cancelled_or_run_out_of_time(place):
    async def impatient(call):
        with pytikv.deadline(0.01):
            await call

    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            await users.put(db, User(1, "ada"))
            holder, txn = await db.begin(pessimistic=True), await db.begin(pessimistic=True)
            await users.get_for_update(holder, 1)
            first = asyncio.ensure_future(users.get_for_update(txn, 1))
            cancelled, last = (asyncio.ensure_future(users.get(txn, 1)) for _ in range(2))
            with pytest.raises(DeadlineExceeded, match="earlier calls"):
                await asyncio.ensure_future(impatient(users.get(txn, 1)))
            cancelled.cancel()
            await holder.rollback()
            assert await first == await last == User(1, "ada")
            await txn.rollback()

    asyncio.run(main())


def test_a_call_that_is_cancelled_before_it_starts_gives_no_warning(recwarn):
    async def main():
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db, db.begin() as txn:
            tasks = [asyncio.ensure_future(call) for call in (users.get(txn, 1), multi_get(txn, {users: [1]}))]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    asyncio.run(main())
    gc.collect(1)
    assert not recwarn.list


# --- an index never changes the rows ---


@pytest.mark.parametrize(
    "given", [lambda tags: tags.in_([None]), lambda tags: ~tags.in_([None])], ids=["None", "others"]
)
def test_none_is_about_the_field_with_and_without_an_index_over_its_elements(db, given):
    found = []
    for name, index in (("bare", []), ("indexed", [Index("tags", each="tags")])):
        table = Table(name, User, key="id", index=index)
        table.put_many(db, [User(id, "", tags=tags) for id, tags in enumerate([None, [], ["a"]])])
        found.append([user.id for user in table.select(given(table.c.tags)).allow_scan().iter(db)])
    assert found[0] == found[1] != []


class Colour(enum.Enum):
    RED = "red"


def test_a_keyword_on_a_repeated_field_of_a_message_is_refused(db):
    files = Table("file", descriptor_pb2.FileDescriptorProto, key="name")
    files.put(db, files.cls(name="a", dependency=["b"]))
    with pytest.raises(RowError, match=r"c.dependency.contains"):
        files.select(dependency="b").allow_scan().count(db)
    assert files.select(files.c.dependency.contains("b")).allow_scan().count(db) == 1


@pytest.mark.parametrize("given", ["a", 5])
def test_a_keyword_with_one_element_is_refused_for_an_untyped_field_with_an_index_over_elements(db, given):
    cls = dataclasses.make_dataclass("Post", [("id", int), ("tags", typing.Any)])
    table = Table("post", cls, key="id", index=[Index("tags", each="tags")])
    table.put_many(db, [cls(1, [given]), cls(2, None)])
    with pytest.raises(RowError, match=r"A keyword argument tests equality: for an element, write c\.tags\.contains"):
        table.select(id=1, tags=given)
    assert table.select(tags=[given]).allow_scan().values("id").all(db) == [1]
    assert table.select(tags=None).allow_scan().values("id").all(db) == [2]


@pytest.mark.parametrize("index", [[], [Index("colours", each="colours")]], ids=["bare", "indexed"])
@pytest.mark.parametrize("wanted", [Colour.RED, "red"])
def test_contains_finds_an_enum_in_an_untyped_property(db, index, wanted):
    colours = property(lambda _: [Colour.RED])
    table = Table(
        "flag", dataclasses.make_dataclass("Flag", [("id", int)], namespace={"colours": colours}), key="id", index=index
    )
    put_unstored(db, table, table.cls(1))
    assert table.select(table.c.colours.contains(wanted)).allow_scan().count(db) == 1


@each_pair(
    pytest.mark.parametrize("fields", [None, ["id", "deleted"]]),
    pytest.mark.parametrize("is_pessimistic", [False, True]),
    pytest.mark.parametrize("index", [None, "email", "tags", "live"]),
)
def test_a_loop_gets_the_rows_of_its_beginning(db, index, is_pessimistic, fields):
    indexes = ["email", Index("tags", each="tags"), Index("id", where=columns(User).deleted != True, name="live")]  # noqa: E712 (it builds a condition)
    table = Table("user", User, key="id", index=indexes, groups={"more": ["token"]})
    rows = table.put_many(db, [User(id, f"{id:03}", tags=["a", "b"]) for id in range(40)])
    query = table.select().using(index) if index else table.select()
    query = query.only(*fields) if fields else query
    with db.begin(pessimistic=is_pessimistic) as txn:
        rows[-3] = table.update(txn, 37, token=uuid.UUID(int=1))
        met = []
        for row in query.iter(txn):
            if not met:
                table.delete_many(txn, [1, 37, 39])
                table.update(txn, 38, deleted=True, email="", tags=[], token=uuid.UUID(int=2))
            met.append(row)
    assert met == (rows if fields is None else [{"id": id, "deleted": False} for id in range(40)])


def test_a_partial_index_has_no_row_that_another_transaction_took_out(db):
    live = Index("email", where=columns(User).deleted != True, name="live")  # noqa: E712 (it builds a condition)
    table = Table("user", User, key="id", unique=[live])
    table.put(db, User(1, "ada"))
    with db.begin(pessimistic=True, isolation="SI") as txn:
        with as_rival():
            table.update(db, 1, deleted=True)
        table.update(txn, 1, tags=[])
        assert table.by(txn, email="ada") is table.by_for_update(txn, email="ada") is None
        assert table.select().using("live").count(txn) == 0
        assert table.select().using("live").all(txn) == table.select().using("live").only("id").all(txn) == []


@pytest.mark.parametrize("count", [256, 257, 1025])
def test_an_order_over_shards_takes_any_number_of_values(count):
    table = Table("order", Order, key="customer", index=["total"], shards=16)
    text = str(table.select(table.c.total.in_(range(count))).order_by("customer").allow_scan().explain())
    assert "index 'total', merged" in text


# --- unclear forms ---


@pytest.mark.parametrize("pair", [{"email": ("a", "c")}, {"token": (uuid.UUID(int=1), uuid.UUID(int=2))}])
def test_a_pair_of_names_is_refused(pair):
    with pytest.raises(RowError, match=r"A keyword argument tests equality: write c\.\w+\.in_"):
        users.select(**pair)


def test_an_empty_list_for_a_list_field_is_a_value(db):
    users.put_many(db, [User(1, "ada", tags=[]), User(2, "bob", tags=["a"])])
    assert users.select(tags=[]).allow_scan().count(db) == 1
    assert users.select(users.c.tags == []).allow_scan().count(db) == 1
    assert users.select(users.c.email.in_([])).count(db) == 0


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"key": ["id", "email"]}, r"the key is a list: write a tuple, \('id', 'email'\)"),
        ({"index": [["id", "email"]]}, "an index is a list: write a tuple"),
        ({"index": [Index("email", where="id > 0")]}, "where= must be a function of a record"),
        ({"index": [Index("email", covering="name")]}, "contains 'name', but"),
        ({"groups": ["tags"]}, "groups must be a dict"),
    ],
)
def test_a_declaration_in_the_form_of_another_library_says_what_to_write(options, advice):
    with pytest.raises(SchemaError, match=advice):
        Table("other", User, **{"key": "id", **options})


@pytest.mark.parametrize("option", ["unique", "index"])
def test_a_tuple_of_fields_is_refused_with_both_lists(option):
    both = rf"{option}=\[\('email', 'token'\)\] for one index .* {option}=\['email', 'token'\]"
    with pytest.raises(SchemaError, match=both):
        Table("pair", User, key="id", **{option: ("email", "token")})
    with pytest.raises(SchemaError, match=both):
        CreateTable("pair", fields=[Field("id", int)], key="id", **{option: ("email", "token")})
    with pytest.raises(SchemaError, match="is ambiguous"):
        Table("pair", User, key="id", **{option: (columns(User).email, Desc("token"))})
    for clear, count in ((("email",), 1), ((("email", "token"), "token"), 2)):
        table = Table("pair", User, key="id", **{option: clear})
        assert len(pickle.loads(pickle.dumps(table)).schema.indexes) == count


@pytest.mark.parametrize("option", ["unique", "index"])
@pytest.mark.parametrize("given", [{"email": ("email", "token")}, {"email": 1, "token": -1}, {"by_email": "email"}])
def test_a_dict_of_indexes_is_refused(option, given):
    with pytest.raises(SchemaError, match=f"{option}= must be a list, not a dict"):
        Table("pair", User, key="id", **{option: given})
    with pytest.raises(SchemaError, match=f"{option}= must be a list, not a dict"):
        CreateTable("pair", fields=[Field("id", int)], key="id", **{option: given})


@pytest.mark.parametrize("fields", [["email", "token"], {"email", "token"}, {"email": 1, "token": -1}])
def test_the_fields_of_a_key_or_an_index_must_be_a_tuple(fields):
    with pytest.raises(SchemaError, match="write a tuple"):
        Table("pair", User, key=fields)
    with pytest.raises(SchemaError, match="write a tuple"):
        Table("pair", User, key="id", unique=[fields])


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("city", "give User a property"),
        ("is_", "c.email == None"),
        ("is_between", r"c.email.between\(low, high\)"),
        ("like", r"c.email.startswith\(text\)"),
        ("desc", r"order_by\(Desc\(c.email\)\)"),
    ],
)
def test_an_unknown_attribute_of_a_column_says_what_to_write(name, advice):
    assert not hasattr(users.c.email, name)
    with pytest.raises(RowError, match=advice):
        getattr(users.c.email, name)


# --- size ---


def calls_of(work):
    """Count the function calls of some work. Unlike its time, their number is the same on every machine."""
    count = 0

    def note(*_):
        nonlocal count
        count += 1

    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count


@dataclasses.dataclass
class Document:
    id: int
    size: int
    readers: list[int]


documents = Table("document", Document, key="id", index=["size", Index("readers", each="readers")])
TERMS = {
    "==": (operator.or_, lambda c, n: c.size == n),
    "!=": (operator.and_, lambda c, n: c.size != n + 1),
    "two fields": (operator.or_, lambda c, n: (c.size == n) & (c.id == n + 1)),
    "any element": (operator.or_, lambda c, n: c.readers.contains(n)),
    "all elements": (operator.and_, lambda c, n: c.readers.contains(n)),
}


@pytest.mark.parametrize("name", TERMS)
def test_ten_times_the_terms_take_about_ten_times_the_work(db, name):
    join, term = TERMS[name]

    def work(count):
        condition = functools.reduce(join, [term(documents.c, n) for n in range(count)])
        assert documents.select(condition).allow_scan().count(db) == 1

    calls = []
    # Above 100 values a query tries a second access path, so both sizes of a list lie on one side of that.
    for count in (110, 110, 1100) if name in ("==", "any element") else (20, 20, 200):
        documents.put(db, Document(1, 0, list(range(count))))
        calls.append(calls_of(functools.partial(work, count)))
    assert calls[2] < 13 * calls[1]


def test_a_long_chain_can_be_shown_and_pickled():
    chain = functools.reduce(operator.or_, [users.c.id > id for id in range(1500)])
    assert repr(pickle.loads(pickle.dumps(chain))) == repr(chain)


@pytest.mark.parametrize("negates", [False, True])
def test_nesting_works_up_to_its_limit_and_is_refused_beyond(db, negates):
    users.put(db, User(1, "ada"))
    c, condition = users.c, users.c.id == 1
    for depth in range(MAX_DEPTH):
        if negates and depth % 2:
            condition = ~condition
        else:
            condition = condition | (c.id < 0) if depth % 2 else condition & (c.id > 0)
    assert (
        users.select(condition).count(db)
        == len(users.select(condition).limit(5).page(db).rows)
        == repr(condition).count("== 1")
    )
    with pytest.raises(InvalidArgument, match="at most 200 deep"):
        condition & (c.id > 0)


@pytest.mark.parametrize("is_pessimistic", [False, True])
def test_a_transaction_reads_several_tables_at_once(place, is_pessimistic):
    with place.connect() as db:
        ada, document = users.put(db, User(1, "ada")), documents.put(db, Document(1, 0, []))
        with db.begin(pessimistic=is_pessimistic) as txn:
            assert multi_get(txn, {users: [1], documents: [1]}) == {users: [ada], documents: [document]}
