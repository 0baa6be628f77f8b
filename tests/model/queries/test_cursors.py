"""Cursors of pages work only for their own query, detect changes, and are the same in every process."""

import base64
import dataclasses
import datetime
import enum
import os
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import CursorError, Desc, Index, RowError, SchemaError, Table
from pytikv.model.queries.cursors import MAX_CURSOR_CHARS, open_cursor, seal_cursor


@dataclasses.dataclass
class Book:
    id: int
    title: str
    year: int
    words: list[str]
    printed: datetime.date = datetime.date(2026, 1, 1)


NOON = datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.UTC)
BOOKS = [Book(at, f"t{at % 3}", 1990 + at % 5, ["x", "y"][: at % 3]) for at in range(20)]


def make(prefix: bytes, **options: Any) -> Table[Book]:
    declared: list[Any] = ["year", "printed", ("title", "year"), Index("words", each="words", name="words")]
    return Table("book", Book, key="id", index=declared, prefix=prefix, **options)


@pytest.fixture(scope="module")
def books(db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]) -> Table[Book]:
    table = make(new_prefix())
    with db.begin() as txn:
        table.put_many(txn, BOOKS)
    return table


QUERIES = [
    lambda t: t.select(),
    lambda t: t.select().reverse(),
    lambda t: t.select().using("year"),
    lambda t: t.select(t.c.year >= 1990),
    lambda t: t.select(t.c.year.in_([1990, 1991, 1992])),
    lambda t: t.select(title="t1"),
    lambda t: t.select(t.c.title.startswith("t")),
    lambda t: t.select(t.c.words.contains("x") | t.c.words.contains("y")),
    lambda t: t.select(t.c.year >= 1990, t.c.title.in_({"t0", "t1", "t2"})),
]


@pytest.mark.long(on_tikv=True)
def test_a_cursor_belongs_to_one_query(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    queries = [make_query(books).allow_sort().limit(2) for make_query in QUERIES]
    with db.begin() as txn:
        cursors = [query.limit(3).page(txn).cursor for query in queries]
        for at, query in enumerate(queries):
            for other, cursor in enumerate(cursors):
                assert cursor is not None
                if at == other:
                    assert len(query.page(txn, cursor).rows) == 2
                else:
                    with pytest.raises(CursorError, match=r"another query.*start again without a cursor"):
                        query.page(txn, cursor)


def test_a_secret_that_is_not_bytes_is_refused_by_the_declaration() -> None:
    with pytest.raises(WrongType, match="secret of a table must be bytes, not str"):
        make(b"", secret="text")


def test_a_cursor_belongs_to_one_table_and_secret(
    db: pytikv.TransactionClient, books: Table[Book], new_prefix: Callable[[], bytes]
) -> None:
    others = [make(new_prefix()), make(books.schema.prefix, secret=b"s")]
    with db.begin() as txn:
        cursor = books.select().limit(3).page(txn).cursor
        for other in others:
            with pytest.raises(CursorError, match="another table or secret"):
                other.select().limit(3).page(txn, cursor)


def test_queries_go_on_while_a_better_index_is_missing(
    db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]
) -> None:
    """A release declares a new index, which is built later. A list that somebody is reading keeps its order."""
    prefix = new_prefix()

    def declared(*indexes: Any) -> Table[Book]:
        return Table("book", Book, key="id", index=list(indexes), prefix=prefix)

    def query_of(table: Table[Book]) -> Any:
        return table.select(table.c.year >= 1991, table.c.year < 1994, title="t1")

    table = declared("title")
    wanted = [one for one in BOOKS if one.title == "t1" and 1991 <= one.year < 1994]
    with db.begin() as txn:
        table.put_many(txn, BOOKS)
    before = db.snapshot()
    first = query_of(table).limit(2).page(before)
    del table
    table = declared("title", ("title", "year"), ("year", "title"))
    query = query_of(table)
    with pytest.raises(SchemaError, match="index 'title_year' of table 'book' is missing"):
        query.using("title_year").first(db.snapshot())
    with pytest.raises(SchemaError, match="index 'year_title' of table 'book' is missing"):
        table.select(year=1991).all(db.snapshot())  # no other index serves this query
    for is_built in (False, True):
        if is_built:
            table.build_index(db, "title_year")
        snapshot = db.snapshot()
        assert sorted(query.all(snapshot), key=lambda one: one.id) == wanted
        assert query.explain(snapshot).index_name == ("title_year" if is_built else "title")
        assert query.count(snapshot) == len(wanted)
        assert query.first(snapshot) == wanted[0]
        assert first.rows + query.limit(9).page(snapshot, first.cursor).rows == wanted
        page = query.limit(2).page(snapshot)
        assert page.rows + query.limit(9).page(snapshot, page.cursor).rows == wanted
    assert query.count(before) == len(wanted)  # the new index was not complete at that time


def test_a_cursor_survives_a_release_with_another_index(
    db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]
) -> None:
    """Programs of two releases respond to the requests for the pages of one list."""
    older = Table("book", Book, key="id", index=["year"], prefix=new_prefix())
    db.run(older.put_many, BOOKS)
    with db.begin() as txn:
        cursor = older.select(year=1990).limit(3).page(txn).cursor
        prefix = older.schema.prefix
        del older
        newer = Table("book", Book, key="id", index=["year", "title"], prefix=prefix)
        assert [one.id for one in newer.select(year=1990).limit(3).page(txn, cursor).rows] == [15]
    Table("book", Book, key="id", prefix=prefix).drop_index(db, "year")
    other = Table("book", Book, key="id", index=[Index(Desc("year"), name="year")], prefix=prefix)
    other.build_index(db, "year")
    with pytest.raises(CursorError, match="another query"):
        other.select(year=1990).limit(3).page(db.snapshot(), cursor)


def test_changed_cursors_are_refused(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    with db.begin() as txn:
        cursor = books.select().limit(3).page(txn).cursor
        assert cursor is not None
        raw = base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4))
        flipped = [raw[:at] + bytes([byte ^ (1 << at % 8)]) + raw[at + 1 :] for at, byte in enumerate(raw)]
        changed = [base64.urlsafe_b64encode(one).decode().rstrip("=") for one in flipped]
        cut = [cursor[:size] for size in range(1, len(cursor))]
        for bad in (*changed, *cut, cursor + "A", cursor + cursor, "    " + cursor, "ü", "\0", "\ud800", "===="):
            with pytest.raises(CursorError, match="cursor"):
                books.select().limit(3).page(txn, bad)
        with pytest.raises(CursorError, match="was changed"):
            books.select().limit(3).page(txn, "A" * MAX_CURSOR_CHARS)


@given(st.binary(max_size=300), st.text(max_size=30), st.binary(max_size=40))
def test_cursors_round_trip(key: bytes, query: str, position: bytes) -> None:
    assert open_cursor(key, query, seal_cursor(key, query, position)) == position
    with pytest.raises(CursorError):
        open_cursor(key, query, cursor=query)


def test_the_identity_of_a_query_does_not_depend_on_earlier_queries_of_other_tables() -> None:
    """Their declarations may be equal and yet print differently, and another process may ask in another order."""
    for year in ("year", enum.StrEnum("Field", ["year"])["year"]):
        table = Table("book", Book, key="id", index=[year])
        plan = table.queries.planner.plan(table.select(year=1990)._query)
        assert f"(field={year!r}," in plan.identity()


def test_invalid_cursors(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    with db.begin() as txn:
        with pytest.raises(WrongType, match="str that a page returned, not bytes"):
            books.select().limit(1).page(txn, b"x")  # type: ignore[call-overload]
        with pytest.raises(CursorError, match="too long"):
            books.select().limit(1).page(txn, "A" * (MAX_CURSOR_CHARS + 1))
        for limit in (0, -1):
            with pytest.raises(InvalidArgument, match="limit"):
                books.select().limit(limit).page(txn)


@pytest.mark.long(on_tikv=True)
def test_a_cursor_stays_valid_in_other_processes_and_without_its_row(
    db: pytikv.TransactionClient, books: Table[Book]
) -> None:
    """The last row of the page may be deleted. Hash randomization does not change a cursor over a set."""
    with db.begin() as txn:
        page = books.select().limit(5).page(txn)
        books.delete(txn, page.rows[-1].id)
        assert [one.id for one in books.select().limit(3).page(txn, page.cursor).rows] == [5, 6, 7]
        txn.rollback()
    program = (
        "import dataclasses\nfrom pytikv.model import Table\n"
        "B = dataclasses.make_dataclass('B', [('id', int), ('title', str)])\n"
        "t, titles = Table('b', B, key='id'), {'a', 'b', 'c', 'd'}\n"
        "query = t.select(~t.c.title.in_(titles), t.c.title.in_(titles)).allow_scan()._query\n"
        "print(t.queries.planner.plan(query).identity())"
    )
    told = {
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(told) == 1


@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int


@pytest.mark.parametrize(
    ("query_of", "cursor", "following"),
    [
        (lambda t: t.select(age=1), "AnLkFrRrYEIjftkV2VWOmpthgLUKGOS1FQEVBA", None),
        (lambda t: t.select(), "ZokmuBdpAKZMmc2k7X--f8o7uXYP0HElFQE", None),
        (lambda t: t.select().reverse(), "uhnTrfXhy6rrwOT8Do2R1Knhi4lTgoYvFQc", None),
        (lambda t: t.select(age=1), "Isy1PS0z0146MhYomohQcf-LGrIKtpz8FQEVBA", [7]),
        (lambda t: t.select(age=1).order_by("id"), "Isy1PS0z0146MhYomohQcf-LGrIKtpz8FQEVBA", [7]),
        (lambda t: t.select(t.c.age.in_([0, 2])).reverse(), "juMooMXCLP81HPqnJAF8c_3vXRrLA4tNFQIVBQ", None),
        (
            lambda t: t.select(t.c.age.in_([0, 2])).using("age").reverse(),
            "juMooMXCLP81HPqnJAF8c_3vXRrLA4tNFQIVBQ",
            [2, 6],
        ),
        (lambda t: t.select(t.c.age >= 1, t.c.id.in_({1, 2, 4, 7})), "_akneY6UHVDHNshiSUgV6oywMW3sZ-10FQI", None),
        (lambda t: t.select(t.c.email.startswith(""), age=1), "RCRxwkhwOQo0JmJd_ngJE46JfmUeUYxgFQECNEB4ABUE", None),
    ],
)
def test_a_cursor_of_table_page_continues_in_the_same_order_or_is_refused(new_place, query_of, cursor, following):
    """Browsers may hold them during an upgrade. Commit e7ed9f8 created the first three, 447a041 the others."""
    users = Table("users", User, key="id", unique=["email"], index=["age", ("age", "email")], secret=b"s")
    query = query_of(users).limit(2)
    with pytikv.TransactionClient.connect(new_place().url) as db:
        users.put_many(db, [User(n, f"{n}@x", n % 3) for n in range(9)])
        if following is None:
            with pytest.raises(CursorError, match="start again without a cursor"):
                query.page(db, cursor)
        else:
            assert [row.id for row in query.page(db, cursor).rows] == following


def test_fields_that_are_called_like_an_option(db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]) -> None:
    account = dataclasses.make_dataclass("Account", [("id", int), ("limit", int), ("index", str)])
    table: Table[Any] = Table("account", account, key="id", index=["limit"], prefix=new_prefix())
    rows = [account(at, at % 4, "x") for at in range(12)]
    with db.begin() as txn:
        table.put_many(txn, rows)
        assert [row.limit for row in table.select(table.c.limit >= 2, index="x").iter(txn)] == [2, 2, 2, 3, 3, 3]
        query = table.select(limit=3)
        assert query.first(txn) == rows[3]
        assert query.count(txn) == 3
        assert query.explain() == "1 range of index 'limit'; rows are read"
        page = query.limit(2).page(txn)
        assert query.limit(2).page(txn, page.cursor).rows == rows[11:]
        with pytest.raises(CursorError, match="another query"):
            table.select(limit=2).limit(2).page(txn, page.cursor)


# --- bad input ---


@pytest.mark.parametrize(
    ("query", "text", "field"),
    [
        (lambda t: t.select(colour=1), "table 'book' has no field 'colour'; it has id, title", ""),
        (lambda t: t.select().using("shelf"), "has no index 'shelf'; it has year, printed, title_year, words", ""),
        (lambda t: t.select().only("colour"), "has no field 'colour'", ""),
        (lambda t: t.select(year="1990"), "field 'year' of table 'book' contains int, so it cannot be '1990'", "year"),
        (lambda t: t.select(year=True), "contains int, so it cannot be True", "year"),
        (lambda t: t.select(t.c.year.in_(["x"])), "contains int, so it cannot be 'x'", "year"),
        (lambda t: t.select(t.c.year.startswith("19")), "contains int, so it cannot be '19'", "year"),
        (lambda t: t.select(t.c.words.contains_range(1, "x")), "contains str, so it cannot be 1", "words"),
        (lambda t: t.select(printed=NOON), "contains date, so it cannot be datetime.datetime", "printed"),
        (lambda t: t.select(t.c.printed >= NOON), "contains date, so it cannot be datetime.datetime", "printed"),
    ],
)
def test_bad_queries(db: pytikv.TransactionClient, books: Table[Book], query: Any, text: str, field: str) -> None:
    calls: list[Callable[[Any], Any]] = [
        lambda txn: query(books).all(txn),
        lambda txn: query(books).first(txn),
        lambda txn: query(books).limit(1).page(txn),
        lambda txn: query(books).count(txn),
    ]
    with db.begin() as txn:
        for call in calls:
            with pytest.raises(RowError, match=text) as caught:
                call(txn)
            assert (caught.value.table, caught.value.field) == ("book", field)


def test_bad_options(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    untyped: Any = books
    with db.begin() as txn:
        with pytest.raises(RowError, match="no key or index that begins with title: add an index, or call allow_scan"):
            make_without_indexes(books).select(title="t1").first(txn)
        with pytest.raises(WrongType, match="a condition must compare a field"):
            untyped.select(3).allow_scan().first(txn)
        with pytest.raises(RowError, match="has no field"):
            untyped.select().only(["title"]).first(txn)
        with pytest.raises(WrongType, match="limit must be an int"):
            untyped.select().limit("3").iter(txn)
        with pytest.raises(InvalidArgument, match="limit must be at least 0, not -1"):
            books.select().limit(-1).iter(txn)
        with pytest.raises(RowError, match="contains str, so it cannot be 3"):
            untyped.c.title.startswith(3)
    with pytest.raises(WrongType, match="must be a transaction or a snapshot, not str"):
        untyped.select().iter("db")


def make_without_indexes(books: Table[Book]) -> Table[Book]:
    return Table("plain", Book, key="id", prefix=books.schema.prefix)


def test_the_shortest_and_the_longest_cursor() -> None:
    # Beside its position, a cursor has 16 bytes of signature and 8 of digest.
    for size in (0, 1, 2, MAX_CURSOR_CHARS // 4 * 3 - 24):
        cursor = seal_cursor(b"key", "query", bytes(size))
        assert open_cursor(b"key", "query", cursor) == bytes(size)
    assert len(cursor) == MAX_CURSOR_CHARS
    with pytest.raises(CursorError, match="is not valid"):
        open_cursor(b"key", "query", "...." + seal_cursor(b"key", "query", b""))


def test_the_order_of_two_filters_does_not_change_a_cursor(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    filters = [~books.c.title.contains("?"), ~books.c.title.contains("!")]
    cursor = books.select(*filters).allow_scan().limit(1).page(db).cursor
    assert books.select(*filters[::-1]).allow_scan().limit(1).page(db, cursor).rows[0].id == 1
