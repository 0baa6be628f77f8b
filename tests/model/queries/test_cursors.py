"""Cursors of pages work only for their own query, detect changes, and are the same in every process."""

from __future__ import annotations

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
from pytikv.model import CursorError, Desc, Index, Prefix, RowError, SchemaError, Table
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


QUERIES: list[dict[str, Any]] = [
    {},
    {"reverse": True},
    {"index": "year"},
    {"year": (1990, None)},
    {"year": [1990, 1991, 1992]},
    {"title": "t1"},
    {"title": Prefix("t")},
    {"words": ["x", "y"]},
    {"year": (1990, None), "title": {"t0", "t1", "t2"}},
]


@pytest.mark.long(on_tikv=True)
def test_a_cursor_belongs_to_one_query(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    with db.begin() as txn:
        cursors = [books.page(txn, limit=3, **query).cursor for query in QUERIES]
        for at, query in enumerate(QUERIES):
            for other, cursor in enumerate(cursors):
                assert cursor is not None
                if at == other:
                    assert len(books.page(txn, limit=2, cursor=cursor, **query).rows) == 2
                else:
                    with pytest.raises(CursorError, match="another query: use the same conditions"):
                        books.page(txn, limit=2, cursor=cursor, **query)


def test_a_secret_that_is_not_bytes_is_refused_by_the_declaration() -> None:
    with pytest.raises(WrongType, match="secret of a table must be bytes, not str"):
        make(b"", secret="text")


def test_a_cursor_belongs_to_one_table_and_secret(
    db: pytikv.TransactionClient, books: Table[Book], new_prefix: Callable[[], bytes]
) -> None:
    others = [make(new_prefix()), make(books.schema.prefix, secret=b"s")]
    with db.begin() as txn:
        cursor = books.page(txn, limit=3).cursor
        for other in others:
            with pytest.raises(CursorError, match="another table or secret"):
                other.page(txn, limit=3, cursor=cursor)


def test_queries_go_on_while_a_better_index_is_missing(
    db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]
) -> None:
    """A release declares a new index, which is built later. A list that somebody is reading keeps its order."""
    prefix = new_prefix()

    def declared(*indexes: Any) -> Table[Book]:
        return Table("book", Book, key="id", index=list(indexes), prefix=prefix)

    table = declared("title")
    query: dict[str, Any] = {"title": "t1", "year": (1991, 1994)}
    wanted = [one for one in BOOKS if one.title == "t1" and 1991 <= one.year < 1994]
    with db.begin() as txn:
        table.put_many(txn, BOOKS)
    before = db.snapshot()
    first = table.page(before, limit=2, **query)
    del table
    table = declared("title", ("title", "year"), ("year", "title"))
    with pytest.raises(SchemaError, match="index 'title_year' of table 'book' is missing"):
        table.first(db.snapshot(), index="title_year", **query)
    with pytest.raises(SchemaError, match="index 'year_title' of table 'book' is missing"):
        table.first(db.snapshot(), year=1991)  # no other index serves this query
    for is_built in (False, True):
        if is_built:
            table.build_index(db, "title_year")
        snapshot = db.snapshot()
        found = list(table.query(snapshot, **query))
        assert found == (sorted(wanted, key=lambda one: one.year) if is_built else wanted)
        assert table.count(snapshot, **query) == len(wanted)
        assert table.first(snapshot, **query) == found[0]
        assert first.rows + table.page(snapshot, limit=9, cursor=first.cursor, **query).rows == wanted
        page = table.page(snapshot, limit=2, **query)
        assert page.rows + table.page(snapshot, limit=9, cursor=page.cursor, **query).rows == found
    assert table.count(before, **query) == len(wanted)  # the new index was not complete at that time


def test_a_cursor_survives_a_release_with_another_index(
    db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]
) -> None:
    """Programs of two releases respond to the requests for the pages of one list."""
    older = Table("book", Book, key="id", index=["year"], prefix=new_prefix())
    db.run(older.put_many, BOOKS)
    with db.begin() as txn:
        cursor = older.page(txn, limit=3, year=1990).cursor
        prefix = older.schema.prefix
        del older
        newer = Table("book", Book, key="id", index=["year", "title"], prefix=prefix)
        assert [one.id for one in newer.page(txn, limit=3, year=1990, cursor=cursor).rows] == [15]
    other = Table("book", Book, key="id", index=[Index(Desc("year"), name="year")], prefix=prefix)
    other.build_index(db, "year")
    with pytest.raises(CursorError, match="another query"):
        other.page(db.snapshot(), limit=3, year=1990, cursor=cursor)


def test_changed_cursors_are_refused(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    with db.begin() as txn:
        cursor = books.page(txn, limit=3).cursor
        assert cursor is not None
        raw = base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4))
        flipped = [raw[:at] + bytes([byte ^ (1 << at % 8)]) + raw[at + 1 :] for at, byte in enumerate(raw)]
        changed = [base64.urlsafe_b64encode(one).decode().rstrip("=") for one in flipped]
        cut = [cursor[:size] for size in range(1, len(cursor))]
        for bad in (*changed, *cut, cursor + "A", cursor + cursor, "    " + cursor, "ü", "\0", "\ud800", "===="):
            with pytest.raises(CursorError, match="cursor"):
                books.page(txn, limit=3, cursor=bad)
        with pytest.raises(CursorError, match="was changed"):
            books.page(txn, limit=3, cursor="A" * MAX_CURSOR_CHARS)


@given(st.binary(max_size=300), st.text(max_size=30), st.binary(max_size=40))
def test_cursors_round_trip(key: bytes, query: str, position: bytes) -> None:
    assert open_cursor(key, query, seal_cursor(key, query, position)) == position
    with pytest.raises(CursorError):
        open_cursor(key, query, cursor=query)


def test_the_identity_of_a_query_does_not_depend_on_earlier_queries_of_other_tables() -> None:
    """Their declarations may be equal and yet print differently, and another process may ask in another order."""
    for year in ("year", enum.StrEnum("Field", ["year"])["year"]):
        table = Table("book", Book, key="id", index=[year])
        plan = table.queries.planner.plan(table._parser.parse("query", (), {"year": 1990}))
        assert f"(field={year!r}," in plan.identity()


def test_invalid_cursors(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    with db.begin() as txn:
        with pytest.raises(WrongType, match="str that a page returned, not bytes"):
            books.page(txn, limit=1, cursor=b"x")  # type: ignore[call-overload]
        with pytest.raises(CursorError, match="too long"):
            books.page(txn, limit=1, cursor="A" * (MAX_CURSOR_CHARS + 1))
        for limit in (0, -1):
            with pytest.raises(InvalidArgument, match="limit"):
                books.page(txn, limit=limit)


@pytest.mark.long(on_tikv=True)
def test_a_cursor_stays_valid_in_other_processes_and_without_its_row(
    db: pytikv.TransactionClient, books: Table[Book]
) -> None:
    """The last row of the page may be deleted. Hash randomization does not change a cursor over a set."""
    with db.begin() as txn:
        page = books.page(txn, limit=5)
        books.delete(txn, page.rows[-1].id)
        assert [one.id for one in books.page(txn, limit=3, cursor=page.cursor).rows] == [5, 6, 7]
        txn.rollback()
    program = (
        "import dataclasses\nfrom pytikv.model import Table\n"
        "B = dataclasses.make_dataclass('B', [('id', int), ('title', str)])\n"
        "t, titles = Table('b', B, key='id'), {'a', 'b', 'c', 'd'}\n"
        "query = t._parser.parse('query', [~t.c.title.in_(titles)], {'title': titles, 'scan': True})\n"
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


@pytest.mark.long(after=2, on_tikv=True)
@pytest.mark.parametrize(
    ("query", "cursor", "following"),
    [
        ({"age": 1}, "AnLkFrRrYEIjftkV2VWOmpthgLUKGOS1FQEVBA", [7]),
        ({}, "ZokmuBdpAKZMmc2k7X--f8o7uXYP0HElFQE", [2, 3]),
        ({"scan": True, "reverse": True}, "uhnTrfXhy6rrwOT8Do2R1Knhi4lTgoYvFQc", [6, 5]),
        ({"age": 1}, "Isy1PS0z0146MhYomohQcf-LGrIKtpz8FQEVBA", [7]),
        ({"age": 1, "order_by": "id"}, "Isy1PS0z0146MhYomohQcf-LGrIKtpz8FQEVBA", [7]),
        ({"age": [0, 2], "reverse": True}, "juMooMXCLP81HPqnJAF8c_3vXRrLA4tNFQIVBQ", [2, 6]),
        ({"age": (1, None), "id": {1, 2, 4, 7}}, "_akneY6UHVDHNshiSUgV6oywMW3sZ-10FQI", [4, 7]),
        ({"age": 1, "email": Prefix("")}, "RCRxwkhwOQo0JmJd_ngJE46JfmUeUYxgFQECNEB4ABUE", [7]),
    ],
)
def test_cursors_of_released_versions(new_place, query: dict[str, Any], cursor: str, following: list[int]) -> None:
    """Browsers may hold them during an upgrade. Commit e7ed9f8 created the first three, 447a041 the others."""
    users = Table("users", User, key="id", unique=["email"], index=["age", ("age", "email")], secret=b"s")
    with pytikv.TransactionClient.connect(new_place().url) as db:
        with db.begin() as txn:
            users.put_many(txn, [User(n, f"{n}@x", n % 3) for n in range(9)])
        assert [row.id for row in users.page(db.snapshot(), limit=2, cursor=cursor, **query).rows] == following


def test_fields_that_are_called_like_an_argument(db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]) -> None:
    account = dataclasses.make_dataclass("Account", [("id", int), ("limit", int), ("index", str)])
    table: Table[Any] = Table("account", account, key="id", index=["limit"], prefix=new_prefix())
    rows = [account(at, at % 4, "x") for at in range(12)]
    with db.begin() as txn:
        table.put_many(txn, rows)
        wanted = {"limit": (2, None), "index": "x"}
        assert [row.limit for row in table.query(txn, where=wanted)] == [2, 2, 2, 3, 3, 3]
        assert [row.id for row in table.query(txn, where=wanted, limit=1, reverse=True, id=(0, 9))] == [7]
        assert table.first(txn, where={"limit": 3}) == rows[3]
        assert table.count(txn, where={"limit": 3}) == 3
        assert table.explain(where={"limit": 3}) == "1 range of index 'limit'; rows are read"
        page = table.page(txn, where={"limit": 3}, limit=2)
        assert table.page(txn, where={"limit": 3}, limit=2, cursor=page.cursor).rows == rows[11:]
        with pytest.raises(CursorError, match="another query"):
            table.page(txn, where={"limit": 2}, limit=2, cursor=page.cursor)
        with pytest.raises(RowError, match="field 'id' of table 'account' has two conditions"):
            table.first(txn, id=1, where={"id": 1})


# --- bad input ---


@pytest.mark.parametrize(
    ("query", "text", "field"),
    [
        ({"colour": 1}, "table 'book' has no field 'colour'; it has id, title", ""),
        ({"index": "shelf"}, "has no index 'shelf'; it has year, printed, title_year, words", ""),
        ({"fields": ["colour"]}, "has no field 'colour'", ""),
        ({"year": "1990"}, "field 'year' of table 'book' contains int, so it cannot be '1990'", "year"),
        ({"year": True}, "contains int, so it cannot be True", "year"),
        ({"year": ["x"]}, "contains int, so it cannot be 'x'", "year"),
        ({"year": (1, 2, 3)}, r"needs a range as \(low, high\), not \(1, 2, 3\)", "year"),
        ({"year": Prefix("19")}, "contains int, so it cannot be '19'", "year"),
        ({"words": (1, "x")}, "contains str, so it cannot be 1", "words"),
        ({"printed": NOON}, "contains date, so it cannot be datetime.datetime", "printed"),
        ({"printed": (NOON, None)}, "contains date, so it cannot be datetime.datetime", "printed"),
    ],
)
def test_bad_queries(
    db: pytikv.TransactionClient, books: Table[Book], query: dict[str, Any], text: str, field: str
) -> None:
    calls: list[Callable[[Any], Any]] = [
        lambda txn: list(books.query(txn, **query)),
        lambda txn: books.first(txn, **query),
        lambda txn: books.page(txn, limit=1, **query),
    ]
    if "fields" not in query:
        calls.append(lambda txn: books.count(txn, **query))
    with db.begin() as txn:
        for call in calls:
            with pytest.raises(RowError, match=text) as caught:
                call(txn)
            assert (caught.value.table, caught.value.field) == ("book", field)


def test_bad_options(db: pytikv.TransactionClient, books: Table[Book]) -> None:
    untyped: Any = books
    with db.begin() as txn:
        with pytest.raises(RowError, match="no key or index that begins with title: add an index, or pass scan=True"):
            make_without_indexes(books).first(txn, title="t1")
        with pytest.raises(WrongType, match="where must be a function of a record, not int"):
            untyped.first(txn, where=3)
        with pytest.raises(WrongType, match="fields must be a list of names, not 'title'"):
            untyped.first(txn, fields="title")
        with pytest.raises(WrongType, match="limit must be an int or None, not str"):
            untyped.query(txn, limit="3")
        with pytest.raises(InvalidArgument, match="limit must be at least 0, not -1"):
            books.query(txn, limit=-1)
        with pytest.raises(WrongType, match="Prefix takes a str or bytes"):
            Prefix(3)  # type: ignore[arg-type]
    with pytest.raises(WrongType, match="must be a transaction or a snapshot, not str"):
        untyped.query("db")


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
    cursor = books.page(db, *filters, scan=True, limit=1).cursor
    assert books.page(db, *filters[::-1], scan=True, limit=1, cursor=cursor).rows[0].id == 1
