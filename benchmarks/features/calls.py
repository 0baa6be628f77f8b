"""The features of the library. One definition serves a blocking and an asyncio client.

A case returns the result of a call, or a generator that makes several calls and yields their results. The driver awaits
what can be awaited and reads iterators to their end. It sends the finished result back into a generator.
"""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterable, Callable, Generator, Iterator
from typing import Any, Final

import pytikv
from features.inputs import DEPOT_ROWS, Depot, code_of
from features.world import CALLS, Case, World
from pytikv import backup
from pytikv.model import Count, Has, Index, Migrations, Sequence, Sum, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.patterns import Counter, GroupCommit, Lease

Calls = Generator[Any, Any]


async def finished(result: Any) -> Any:
    """Return the finished result of a case. With a blocking client, this never suspends."""
    if inspect.isgenerator(result):
        last = None
        while True:
            try:
                call = result.send(last)
            except StopIteration:
                return None
            last = await finished(call)
    if inspect.isawaitable(result):
        return await result
    return result


def finished_blocking(result: Any) -> None:
    """Like `finished`, without an event loop."""
    try:
        finished(result).send(None)
    except StopIteration:
        return
    raise AssertionError("a call of a blocking client has suspended")


async def listed(items: Any) -> list[Any]:
    return [item async for item in items] if isinstance(items, AsyncIterable) else list(items)


def each(call: Callable[[World, int], Any]) -> Callable[[World], Iterator[Any]]:
    """Return a case that makes a call for each of the picked rows."""
    return lambda w: (call(w, n) for n in w.picked)


def _is_async(w: World) -> bool:
    return isinstance(w.db, pytikv.AsyncTransactionClient)


def _in_thread(w: World, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """Call a function that blocks, in the way that the manual recommends."""
    call = functools.partial(function, *arguments, **options)
    return asyncio.to_thread(call) if _is_async(w) else call()


def _transaction(w: World, calls: Callable[[Any], Any], **options: Any) -> Any:
    async def attempt(txn: Any) -> None:
        await finished(calls(txn))

    return w.db.run(attempt if _is_async(w) else lambda txn: finished_blocking(calls(txn)), **options)


# --- keys -------------------------------------------------------------------------------------------------------------


def _append(txn: Any, key: bytes, read: str) -> Calls:
    value = yield getattr(txn, read)(key)
    yield txn.put(key, value + b"x")


def _put_all(w: World) -> Calls:
    for chunk in w.chunks(w.pairs):
        yield _transaction(w, lambda txn, chunk=chunk: txn.batch_put(dict(chunk)))


def _scan_and_write(w: World) -> Any:
    def calls(txn: Any) -> Calls:
        yield listed(txn.scan_prefix(b"k/"))
        yield txn.put(b"summary", b"")

    return _transaction(w, calls)


async def _watch(w: World) -> None:
    watch = w.db.watch(b"k/", start_ts=w.began_ts, ordered=False)
    if _is_async(w):
        async with watch:
            for _ in w.pairs:
                await anext(watch)
    else:
        with watch:
            for _ in w.pairs:
                next(watch)


def _note_time(w: World) -> Calls:
    w.began_ts = yield w.db.current_timestamp()


_KEYS: Final = [
    Case("raw batch_put", "SQLite: write all", lambda w: (w.kv.batch_put(dict(one)) for one in w.chunks(w.pairs))),
    Case("raw get", "SQLite: read one", each(lambda w, n: w.kv.get(w.pairs[n][0]))),
    Case("raw put", "SQLite: write one", each(lambda w, n: w.kv.put(*w.pairs[n]))),
    Case("raw scan", "SQLite: read all", lambda w: listed(w.kv.scan_prefix(b"k/"))),
    Case("transaction: batch_put", "SQLite: write all", _put_all, _note_time),
    Case("snapshot: get", "SQLite: read one", each(lambda w, n: w.db.snapshot().get(w.pairs[n][0]))),
    Case("snapshot: scan", "SQLite: read all", lambda w: listed(w.db.snapshot().scan_prefix(b"k/"))),
    Case("snapshot: reverse scan", "read all", lambda w: listed(w.db.snapshot().scan_prefix(b"k/", reverse=True))),
    Case("watch: catch up", "read all", _watch),
    Case("transaction: scan and write", "read all", _scan_and_write),
    Case(
        "transaction: read and write one",
        "write one",
        each(lambda w, n: _transaction(w, lambda txn: _append(txn, w.pairs[n][0], "get"))),
    ),
    Case(
        "transaction: lock and write one",
        "write one",
        each(lambda w, n: _transaction(w, lambda txn: _append(txn, w.pairs[n][0], "get_for_update"), pessimistic=True)),
    ),
]

# --- tables -----------------------------------------------------------------------------------------------------------


def _first_tenth(w: World) -> Any:
    return w.tables.parts.select(w.tables.parts.c.id < w.kind.key(w.tenth))


def _insert(table: str) -> Callable[[World], Iterator[Any]]:
    return lambda w: (getattr(w.tables, table).insert_many(w.db, chunk) for chunk in w.chunks(w.records))


def _pages(w: World) -> Calls:
    query = w.tables.parts.select().order_by("depot").limit(25)
    page = yield query.page(w.db)
    while page.cursor is not None:
        page = yield query.page(w.db, page.cursor)


async def _arrow(w: World) -> None:
    snapshot = await w.db.snapshot() if _is_async(w) else w.db.snapshot()
    await finished(w.tables.parts.select().arrow(snapshot).read_all())


def _with_stock_index(w: World) -> Table[Any]:
    indexes = ["depot", Index("stock")]
    return Table(w.tables.parts.name, w.kind.cls, key="id", unique=["code"], index=indexes)


def _add_depots(w: World) -> Any:
    return w.tables.depots.insert_many(w.db, [Depot(n) for n in range(w.count // DEPOT_ROWS + 1)])


def _write_migration(w: World) -> None:
    Migrations(w.folder / "migrations").make([w.kind.table("managed")], "create")


_TABLES: Final = [
    Case("insert_many", "write all rows", _insert("parts")),
    Case("get", "read one", each(lambda w, n: w.tables.parts.get(w.db, w.records[n].id))),
    Case("by a unique index", "read one", each(lambda w, n: w.tables.parts.by(w.db, code=code_of(n)))),
    Case("get_many", "read all", lambda w: w.tables.parts.get_many(w.db, [one.id for one in w.records])),
    Case("select all", "read all", lambda w: w.tables.parts.select().all(w.db)),
    Case("select by an index", "read all", lambda w: w.tables.parts.select(w.tables.parts.c.depot >= 0).all(w.db)),
    Case("select one field", "read all", lambda w: w.tables.parts.select().values("stock").all(w.db)),
    Case("filter", "read all", lambda w: w.tables.parts.select(stock=7).allow_scan().all(w.db)),
    Case("sort", "read all", lambda w: w.tables.parts.select().order_by("stock").allow_sort().limit(10).all(w.db)),
    Case("pages of 25", "read all", _pages),
    Case("count", "read all", lambda w: w.tables.parts.select().count(w.db)),
    Case(
        "group_by",
        "read all",
        lambda w: w.tables.parts.select().group_by("depot").aggregate(w.db, rows=Count(), stock=Sum("stock")),
    ),
    Case("arrow", "read all", _arrow),
    Case("export to CSV", "read all", lambda w: export(w.db, w.tables.parts, w.folder / "parts.csv")),
    Case("export to JSON Lines", "read all", lambda w: export(w.db, w.tables.parts, w.folder / "parts.jsonl")),
    Case("export to Parquet", "read all", lambda w: export(w.db, w.tables.parts, w.folder / "parts.parquet")),
    Case("load from CSV", "write all rows", lambda w: load(w.db, w.tables.loaded, w.folder / "parts.csv")),
    Case("check", "read all rows", lambda w: w.tables.parts.check(w.db)),
    Case(
        "update one",
        "write one",
        each(lambda w, n: w.tables.parts.update(w.db, w.records[n].id, stock=w.tables.parts.c.stock + 1)),
    ),
    Case("upsert one", "write one", each(lambda w, n: w.tables.parts.upsert(w.db, w.records[n]))),
    Case("update a tenth", "write a tenth", lambda w: _first_tenth(w).update(w.db, stock=w.tables.parts.c.stock + 1)),
    Case("backfill a tenth", "write a tenth", lambda w: _first_tenth(w).backfill(w.db, lambda row: {"stock": 0})),
    Case("build_index", "write all", lambda w: _with_stock_index(w).build_index(w.db, "stock")),
    Case("delete a tenth", "write a tenth", lambda w: _first_tenth(w).delete(w.db)),
    Case("truncate", "write all rows", lambda w: w.tables.loaded.truncate(w.db)),
    Case("insert_many with a reference", "write all rows", _insert("children"), _add_depots),
    Case("with_related", "read all", lambda w: w.tables.children.select().with_related(w.tables.depots).all(w.db)),
    Case("Has", "read all", lambda w: w.tables.depots.select(Has(w.tables.children.select())).allow_scan().all(w.db)),
    Case(
        "cascading delete of a tenth",
        "write a tenth",
        lambda w: w.tables.depots.delete_many(w.db, range(max(1, w.tenth // DEPOT_ROWS))),
    ),
    Case("migration", "write one", lambda w: Migrations(w.folder / "migrations").apply(w.db), _write_migration),
]

# --- patterns and backups ---------------------------------------------------------------------------------------------


def _count(w: World) -> Iterator[Any]:
    counter = Counter("hits")
    return (counter.add_now(w.db) for _ in range(CALLS))


def _number(w: World) -> Iterator[Any]:
    numbers = Sequence("numbers", block=1)
    return (numbers.next(w.db) for _ in range(CALLS))


def _lease(w: World) -> Calls:
    lease = Lease("nightly", ttl_s=30)
    for _ in range(CALLS // 2):
        yield lease.acquire(w.db)
        yield lease.release(w.db)


def _group_commit(w: World) -> Iterator[Any]:
    group = GroupCommit(w.db)

    def blocking(txn: Any, key: bytes) -> None:
        finished_blocking(_append(txn, key, "get"))

    async def awaited(txn: Any, key: bytes) -> None:
        await finished(_append(txn, key, "get"))

    return (group.run(awaited if _is_async(w) else blocking, w.pairs[n][0]) for n in w.picked)


_PAIRS: Final = {"prefix": b"k/", "kind": "txn"}
_OTHERS: Final = [
    Case("Counter", "write one", _count),
    Case("Sequence", "write one", _number),
    Case("Lease", "write one", _lease),
    Case("GroupCommit", "write one", _group_commit),
    Case("backup", "read all", lambda w: _in_thread(w, backup.backup, w.url, w.folder / "backup", **_PAIRS)),
    Case(
        "backup of raw keys",
        "raw: read all with expiry",
        lambda w: _in_thread(w, backup.backup, w.raw_url, w.folder / "raw backup", prefix=b"k/", kind="raw"),
    ),
    Case("verify", "read all", lambda w: _in_thread(w, backup.verify, w.folder / "backup")),
    Case("restore", "write all", lambda w: _in_thread(w, backup.restore, w.folder / "backup", w.url, replace=True)),
    Case("copy", "write all", lambda w: _in_thread(w, backup.copy, w.url, f"embedded://{w.folder}/copy", **_PAIRS)),
]

CASES: Final = [*_KEYS, *_TABLES, *_OTHERS]
