"""A use of every public call of the clients, written once for both twins, for tests of rules that all calls obey.

Each entry of `CALLS` is a coroutine function that takes `Clients`. With blocking clients it never waits, so `run_now`
runs it without a loop. The entries can run in any order, and any number of times.
"""

import contextlib
import dataclasses
import inspect
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

import pytikv
from pytikv.client.pages import Paging
from pytikv.client.regions.features import Feature
from pytikv.model import Sequence, Table
from pytikv.model.patterns import Counter, GroupCommit, Lease, Log

KEYS = [b"a", b"k", b"u"]
BORDERS = [b"h", b"p"]
MANY = {b"s%02d" % number: bytes(1 if number < 20 else 500) for number in range(30)}
LONG = Paging(first=2, long_after=2, most=8, page_bytes=600, max_bytes=1500)
"""A scan of `MANY` with these pages reads ahead, and one of its pages is refused."""


@dataclasses.dataclass
class Item:
    id: int
    size: int


ITEMS = Table("item", Item, key="id", index=["size"], prefix=b"every call/")


@dataclasses.dataclass
class Clients:
    kv: Any
    db: Any


async def done(result: Any) -> Any:
    """Return the value of a call of either twin. An iterator becomes a list."""
    if inspect.isawaitable(result):
        return await result
    if hasattr(result, "__aiter__"):
        return [item async for item in result]
    return list(result) if hasattr(result, "__next__") else result


@contextlib.asynccontextmanager
async def inside(block: Any) -> AsyncIterator[Any]:
    """Enter a context manager of either twin."""
    if hasattr(block, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


def run_now(coroutine: Coroutine[Any, Any, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("a blocking call has returned an awaitable")


async def prepare(clients: Clients) -> None:
    """Write what the calls read, in three regions of each kind."""
    pairs = dict.fromkeys(KEYS, b"1") | MANY
    await done(clients.kv.batch_put(pairs))
    async with inside(clients.db.begin()) as txn:
        for key, value in pairs.items():
            await done(txn.put(key, value))
        await done(ITEMS.put_many(txn, [Item(number, number % 3) for number in range(6)]))
    for client in (clients.kv, clients.db):
        await done(client.split(BORDERS))


Use = Callable[[Clients], Awaitable[Any]]


def raw(name: str, *args: Any, **options: Any) -> tuple[str, Use]:
    return f"RawClient.{name}", lambda clients: done(getattr(clients.kv, name)(*args, **options))


def admin(name: str, *args: Any, **options: Any) -> tuple[str, Use]:
    return f"TransactionClient.{name}", lambda clients: done(getattr(clients.db, name)(*args, **options))


def snapshot(name: str, *args: Any, **options: Any) -> tuple[str, Use]:
    return f"Snapshot.{name}", lambda clients: done(getattr(clients.db.snapshot(), name)(*args, **options))


def in_transaction(step: Callable[[Any], Any], **options: Any) -> Use:
    async def use(clients: Clients) -> None:
        async with inside(clients.db.begin(**options)) as txn:
            await done(step(txn))

    return use


def txn(name: str, *args: Any, locks: bool = False, **options: Any) -> tuple[str, Use]:
    return f"Transaction.{name}", in_transaction(lambda txn: getattr(txn, name)(*args, **options), pessimistic=locks)


def rows(name: str, *args: Any, locks: bool = False, **options: Any) -> tuple[str, Use]:
    return f"Table.{name}", in_transaction(lambda txn: getattr(ITEMS, name)(txn, *args, **options), pessimistic=locks)


def selected(name: str) -> tuple[str, Use]:
    query = ITEMS.select(size=1).limit(1) if name == "page" else ITEMS.select(size=1)
    return f"Select.{name}", in_transaction(lambda txn: getattr(query, name)(txn))


def needing(feature: Feature, use: Use) -> Use:
    """Return a use that a TiKV without the feature may refuse."""

    async def use_or_be_refused(clients: Clients) -> None:
        try:
            await use(clients)
        except pytikv.UnsupportedByServer:
            if getattr(clients.db, "_core", clients.db)._backend.supports(feature):
                raise

    return use_or_be_refused


def commit(**options: Any) -> Use:
    # An interrupted pipelined transaction may leave locks, for which the next one would wait 20 s.
    suffixes = (b"%d" % number for number in itertools.count()) if "pipelined" in options else itertools.repeat(b"")

    async def use(clients: Clients) -> None:
        suffix = next(suffixes)
        async with inside(clients.db.begin(**options)) as txn:
            for key in KEYS:
                await done(txn.put(key + suffix, b"1"))

    return use


def failing(kind: type[Exception], use: Use) -> Use:
    async def fail(clients: Clients) -> None:
        # pytest.raises would keep the error in a reference cycle.
        with contextlib.suppress(kind):
            await use(clients)
            raise AssertionError(f"{kind.__name__} was not raised")

    return fail


async def raw_batch(clients: Clients) -> None:
    async with inside(clients.kv.batch()) as batch:
        await done(batch.put(b"a", b"1"))
        await done(batch.delete(b"z"))


async def row_batch(clients: Clients) -> None:
    async with inside(clients.db.batch()) as batch:
        await done(batch.put(ITEMS, Item(1, 1)))


async def dropped_scan(clients: Clients) -> None:
    scan = clients.kv.scan_prefix(b"s", batch_size=LONG)
    for _ in range(5):
        await done(anext(scan) if hasattr(scan, "__anext__") else next(scan))


async def conflict(clients: Clients) -> None:
    async with inside(clients.db.begin()) as txn:
        await done(txn.put(b"a", b"1"))
        await commit()(clients)


_unused_keys = (b"unused %d" % number for number in itertools.count())


async def locked(clients: Clients) -> None:
    # An interrupted transaction may leave its lock, so each use has its own key.
    key = next(_unused_keys)
    async with inside(clients.db.begin(pessimistic=True)) as txn:
        await done(txn.lock_keys([key]))
        await in_transaction(lambda other: other.lock_keys([key], wait=0), pessimistic=True)(clients)


async def savepoint(clients: Clients) -> None:
    async with inside(clients.db.begin()) as txn, inside(txn.savepoint()):
        await done(txn.put(b"a", b"1"))


async def delete_own_write(clients: Clients) -> None:
    async with inside(clients.db.begin()) as txn:
        await done(txn.put(b"z", b"1"))
        await done(txn.delete_prefix(b"z"))


async def assertions(clients: Clients) -> None:
    async with inside(clients.db.begin(assertions="strict")) as txn:
        await done(txn.put(b"a", b"1"))
        await done(txn.assert_exists(b"a"))
        await done(txn.delete(b"z"))
        await done(txn.assert_not_exists(b"z"))


async def insert(clients: Clients) -> None:
    async with inside(clients.db.begin()) as txn:
        await done(txn.insert(b"new", b"1"))
        await done(ITEMS.insert(txn, Item(77, 1)))
        await done(ITEMS.insert_many(txn, [Item(78, 1)]))
        await done(txn.rollback())


async def refused_by_the_store(clients: Clients) -> None:
    await done(clients.kv.with_options(atomic=False, max_key_size=1 << 20).batch_put({b"a": b"1", bytes(9000): b""}))


async def too_late(clients: Clients) -> None:
    with pytikv.deadline(0):
        await done(clients.kv.batch_get(KEYS))


async def barrier(clients: Clients) -> None:
    await done(clients.db.set_gc_barrier("every call", await done(clients.db.current_timestamp()), 60))
    await done(clients.db.delete_gc_barrier("every call"))


async def lease(clients: Clients) -> None:
    held = Lease("every call", ttl_s=60)
    if await done(held.acquire(clients.db)):
        await done(held.renew(clients.db))
        await done(held.release(clients.db))


async def log(clients: Clients) -> None:
    events = Log("every call")
    await done(events.append(clients.db, b"entry"))
    last = await done(events.last(clients.db))
    await done(events.read(clients.db, after=last))
    await done(events.trim(clients.db, before=last))


def put_a(txn: Any) -> Any:
    return txn.put(b"a", b"1")


CALLS: dict[str, Use] = dict(
    [
        *(raw(name, b"a") for name in ("get", "exists", "get_ttl")),
        *(raw(name, KEYS) for name in ("batch_get", "batch_get_ttl")),
        *(raw(name, b"z") for name in ("delete", "delete_prefix")),
        *(raw(name) for name in ("checksum", "region_ranges", "ping")),
        raw("put", b"a", b"1"),
        raw("add", b"a", b"1"),
        raw("compare_and_swap", b"a", b"1", b"1", pytikv.KEEP),
        raw("increment", b"n", ttl=1000),
        raw("expire", b"n", 1000),
        raw("batch_put", dict.fromkeys(KEYS, b"1")),
        raw("batch_delete", [b"b", b"z"]),
        raw("delete_range", b"b", b"j"),
        raw("scan", limit=5),
        raw("scan_prefix", b"s", batch_size=LONG),
        raw("batch_scan", [(b"a", b"l"), (b"k", None)], each_limit=2),
        raw("split", BORDERS),
        ("RawClient.batch", raw_batch),
        ("RawClient.with_options", lambda clients: done(clients.kv.with_options(timeout=20).get(b"a"))),
        ("RawClient.scan dropped", dropped_scan),
        ("RawClient.increment refused", failing(pytikv.InvalidArgument, raw("increment", b"s25")[1])),
        ("RawClient.put refused", failing(pytikv.InvalidArgument, raw("put", bytes(9000), b"")[1])),
        (
            "RawClient.batch_put refused",
            failing(pytikv.BatchError, refused_by_the_store),
        ),
        ("RawClient.batch_get too late", failing(pytikv.DeadlineExceeded, too_late)),
        snapshot("get", b"a"),
        ("Snapshot.get_with_commit_ts", needing(Feature.COMMIT_TIMESTAMPS, snapshot("get_with_commit_ts", b"a")[1])),
        snapshot("batch_get", KEYS),
        snapshot("scan", limit=5),
        snapshot("scan_prefix", b"s", batch_size=LONG),
        snapshot("batch_scan", [(b"a", b"l"), (b"k", None)], each_limit=2),
        txn("get", b"a"),
        txn("delete", b"z"),
        ("Transaction.assert_exists Transaction.assert_not_exists", assertions),
        *(txn(name, b"a", locks=True) for name in ("get_for_update", "exists_for_update")),
        *(txn(name, KEYS, locks=True) for name in ("batch_get_for_update", "lock_keys")),
        txn("put", b"a", b"1"),
        txn("batch_get", KEYS),
        txn("batch_put", dict.fromkeys(KEYS, b"1")),
        txn("batch_delete", [b"b", b"z"]),
        txn("delete_range", b"b", b"d"),
        ("Transaction.delete_prefix", delete_own_write),
        txn("scan", limit=5),
        txn("scan_prefix", b"s", batch_size=LONG),
        txn("batch_scan", [(b"a", b"l"), (b"k", None)], each_limit=2),
        ("Transaction.insert Transaction.rollback Table.insert Table.insert_many", insert),
        ("Transaction.insert refused", failing(pytikv.TikvError, txn("insert", b"a", b"1")[1])),
        ("Transaction.insert refused by a lock", failing(pytikv.TikvError, txn("insert", b"a", b"1", locks=True)[1])),
        ("Transaction.lock_keys refused", failing(pytikv.KeyLocked, locked)),
        ("Transaction.savepoint", savepoint),
        ("Transaction.commit TransactionClient.begin", commit()),
        ("Transaction.commit in two phases", commit(async_commit=False, one_pc=False)),
        (
            "Transaction.commit pipelined",
            needing(Feature.PIPELINED, commit(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1)),
        ),
        ("Transaction.commit refused", failing(pytikv.WriteConflict, conflict)),
        *(admin(name) for name in ("current_timestamp", "safe_timestamp", "gc_state", "list_locks", "region_ranges")),
        *(admin(name, b"v", b"w") for name in ("delete_range", "resolve_locks")),
        admin("ping"),
        admin("run", put_a),
        admin("get", b"a"),
        admin("put", b"a", b"1"),
        admin("delete", b"z"),
        admin("mvcc", b"k"),
        admin("mvcc_by_start_ts", 1),
        admin("split", BORDERS),
        admin("scatter", []),
        ("TransactionClient.batch", row_batch),
        ("TransactionClient.set_gc_barrier TransactionClient.delete_gc_barrier", barrier),
        (
            "TransactionClient.with_options TransactionClient.snapshot",
            lambda clients: done(clients.db.with_options(timeout=20).snapshot().get(b"a")),
        ),
        *(rows(name, 1) for name in ("get", "exists")),
        *(selected(name) for name in ("iter", "count", "first", "page")),
        rows("get_many", [1, 2]),
        rows("get_for_update", 1, locks=True),
        rows("get_many_for_update", [1, 2], locks=True),
        rows("put", Item(1, 1)),
        rows("put_many", [Item(1, 1), Item(2, 2)]),
        rows("update", 1, size=1),
        rows("delete", 99),
        rows("delete_many", [98, 99]),
        ("Table.check", lambda clients: done(ITEMS.check(clients.db))),
        ("Select.delete_in_steps", lambda clients: done(ITEMS.select(size=99).delete_in_steps(clients.db))),
        ("Counter.add_now", lambda clients: done(Counter("every call").add_now(clients.db, 1))),
        ("Sequence.next", lambda clients: done(Sequence("every call").next(clients.db))),
        ("Lease.acquire", lease),
        ("Log.read", log),
        ("GroupCommit.run", lambda clients: done(GroupCommit(clients.db).run(put_a))),
    ]
)
"""By the names of the methods that they use, and words that describe a variant."""

LEFT_OUT = {
    # These are no calls, or begin and end a client.
    *("cluster_id", "config", "is_owner", "sla", "url", "connect", "close", "serve_metrics"),
    *("commit_ts", "start_ts", "id", "ts", "is_open", "is_pessimistic", "is_pipelined", "outcome"),
    # These need a certain kind of store, disturb the other calls, or do not end.
    *("coprocessor", "check_consistency", "gc", "unsafe_destroy_range", "watch"),
}
