"""NOT_APPLIED means that nothing was written: the rule, for every public call that writes.

Each call runs against a real server with three regions, in virtual time. A call runs with a fault at each of its
requests, and the outcome that it reports is compared with what the store and PD have afterwards. The first three
writes of each type and the last one meet every kind of fault; for those between them, the kinds take turns. A read
after a read is left out unless its type is new, because the call has written nothing between the two.

Calls that exist only in blocking form, or have blocking code of their own, run against a server process instead.

Every public method and function must be listed here: in `WRITES` or `BLOCKING_WRITES` with a call, or in
`WRITES_NOTHING`.
"""

import contextlib
import dataclasses
import datetime
import functools
import inspect
import itertools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import pytest

import pytikv
from pytikv import AsyncRawClient, AsyncTransactionClient, Outcome, TikvError, backup, model
from pytikv.client.batch_result import BatchResult
from pytikv.client.connections import rpcs
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.codec import api
from pytikv.model import Select, Sequence, Table, bulk
from pytikv.model.patterns import Counter, GroupCommit, Lease, Log
from pytikv.model.storage import registry
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.server import ServerProcess
from pytikv.testing.sim import World
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import ConnectionLost, RpcError, Status
from tests.support.expiry import Login, logins
from tests.support.serving import Serving
from tests.support.table_parts import encoded_row

pytestmark = [pytest.mark.python_version, pytest.mark.protobuf_runtime]

KEYS = [b"a", b"k", b"u"]
BORDERS = [b"h", b"p"]
STALE_COMMAND = kvrpcpb.GetResponse(region_error={"stale_command": {}}).SerializeToString()
UNDETERMINED = kvrpcpb.GetResponse(region_error={"undetermined_result": {}}).SerializeToString()

# --- faults -----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True)
class Fault:
    """What happens to request number `at`, and to later requests.

    "served"; "lost": served, but the response is lost; "stale": served, but the response is stale_command; "refused":
    for good; "down": not sent, so that the client tries until its time is over.
    """

    first: str
    later: str
    at: int = -1

    def fate(self, number: int) -> str:
        return "served" if number < self.at else self.first if number == self.at else self.later


NO_FAULT = Fault("served", "served")
OF_ALL_REQUESTS = [Fault("refused", "served")]
OF_WRITES = [Fault("lost", "refused"), Fault("lost", "down"), Fault("lost", "served"), Fault("stale", "refused")]


class Network:
    """Applies a fault to the requests to stores and PD, except those for timestamps."""

    def __init__(self) -> None:
        self.fault: Fault | None = None
        self.names: list[str] = []
        self.invisible = 0
        """Served writes that change nothing in this server: it has no plugins, and no second store to scatter to."""

    async def send(self, name: str, proceed: Callable[[], Awaitable[bytes]]) -> bytes:
        if self.fault is None:
            return await proceed()
        fate = self.fault.fate(len(self.names))
        self.names.append(name)
        if fate == "refused":
            raise RpcError(Status.PERMISSION_DENIED, "refused by the test")
        if fate == "down":
            raise ConnectionLost("the store is down", not_processed=True)
        self.invisible += name in ("RawCoprocessor", "ScatterRegion")
        response = b"" if name == "RawCoprocessor" else await proceed()
        if fate == "stale" and name.startswith(("Raw", "Kv", "KV", "Split")):
            # TiKV gives a raw write that it has applied no stale_command so soon.
            return UNDETERMINED if name.startswith("Raw") else STALE_COMMAND
        if fate != "served":
            raise ConnectionLost("the response is lost")
        return response


@contextlib.contextmanager
def faulty_network() -> Iterator[Network]:
    network, batch, unary = Network(), ClientChannel.batch, ClientChannel.unary

    def faulty_batch(channel: Any, slot: int, *args: Any) -> Any:
        return network.send(rpcs.NAME_OF_SLOT[slot], lambda: batch(channel, slot, *args))

    def faulty_unary(channel: Any, path: bytes, *args: Any, **options: Any) -> Any:
        return network.send(path.rpartition(b"/")[2].decode(), lambda: unary(channel, path, *args, **options))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClientChannel, "batch", faulty_batch)
        patch.setattr(ClientChannel, "unary", faulty_unary)
        yield network


# --- the calls --------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Row:
    id: int
    age: int


def table(**options: Any) -> Table[Row]:
    """Declare the table like a program of its own, which does not know the other declarations."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(registry, "_registered", {})
        return Table("row", Row, key="id", **options)


ROWS, UNINDEXED_ROWS = table(index=["age"]), table()
LOGINS, PAST = logins(prefix=b"every write/"), datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
Work = Callable[[Any], Awaitable[Any]]


@dataclasses.dataclass(frozen=True)
class Write:
    """A call, and what precedes it without faults. Each of `KEYS` has a value at the start."""

    call: Work
    prepare: Work | None = None
    options: dict[str, Any] = dataclasses.field(default_factory=dict)


async def raw_batch(kv: Any) -> Any:
    async with kv.batch() as batch:
        await batch.put(b"a", b"new")
        await batch.put(b"k", b"new")
        await batch.delete(b"u")
    return batch.result


async def record_batch(db: Any) -> Any:
    async with db.batch() as batch:
        await batch.put(ROWS, Row(3, 30))
    return batch.result


async def put_all(txn: Any, keys: list[bytes] = KEYS) -> None:
    for key in keys:
        await txn.put(key, b"new")


def commit(keys: list[bytes] = KEYS, **options: Any) -> Write:
    async def call(db: Any) -> None:
        async with db.begin(**options) as txn:
            await put_all(txn, keys)

    return Write(call)


def rows_of(rows: Table[Row]) -> Work:
    return lambda db: db.run(rows.put_many, [Row(1, 10), Row(2, 20)])


async def damaged_index(db: Any) -> None:
    await rows_of(ROWS)(db)
    async with db.begin() as txn:
        for row in (Row(1, 10), Row(2, 20)):
            await txn.delete(encoded_row(ROWS, row).entries[0].key)


async def leave_locks(db: Any) -> None:
    backend, start_ts = db._backend, await db.current_timestamp()
    for key in map(backend.codec.encode_key, KEYS[:2]):
        mutation = kvrpcpb.Mutation(op=kvrpcpb.Lock, key=key)
        request = kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=key, start_version=start_ts, lock_ttl=1)
        await send_to_key(backend, rpcs.KV_PREWRITE, key, request, backend.call())


async def collect(db: Any) -> Any:
    Visibility.of(db._backend.txn_backend if isinstance(db, AsyncRawClient) else db._backend).notice_s = 0.0
    return await db.gc(life_time=0.001)


async def set_barrier(db: Any) -> None:
    await db.set_gc_barrier("backup", 1 << 20, 3600)


async def scatter(db: Any) -> None:
    backend = db._backend
    regions = [await backend.find(backend.codec.encode_key(key), backend.call()) for key in KEYS[:2]]
    await db.scatter([region.id for region in regions])


def leased(step: str) -> Write:
    held: list[Lease] = []

    async def acquire(db: Any) -> None:
        held[:] = [Lease("leader", ttl_s=1000)]
        await held[0].acquire(db)

    return Write(lambda db: getattr(held[0], step)(db), acquire)


async def numbered_entry(db: Any) -> None:
    await Log("events").append(db, b"old")
    await Log("events").last(db)


def finished(report: bulk.LoadReport) -> None:
    if report.error is not None:
        raise report.error


async def load(db: Any) -> None:
    finished(await bulk.load(db, UNINDEXED_ROWS, [Row(3, 30), Row(4, 40)], max_bytes=1))


REPEATING = {"retry_lost_writes": True}
WRITES: dict[str, list[Write]] = {
    "RawClient.put": [Write(lambda kv: kv.put(b"a", b"new"), options=options) for options in (REPEATING, {})],
    "RawClient.delete": [Write(lambda kv: kv.delete(b"a"))],
    "RawClient.compare_and_swap": [Write(lambda kv: kv.compare_and_swap(b"a", b"old", b"new"))],
    "RawClient.add": [Write(lambda kv: kv.add(b"b", b"new"))],
    "RawClient.increment": [Write(lambda kv: kv.increment(b"b"), lambda kv: kv.put(b"b", b"7", ttl=100))],
    "RawClient.expire": [Write(lambda kv: kv.expire(b"a", 1))],
    "RawClient.batch_put": [Write(lambda kv: kv.batch_put(dict.fromkeys(KEYS, b"new")))],
    "RawClient.batch_delete": [Write(lambda kv: kv.batch_delete(KEYS))],
    "RawClient.batch": [Write(raw_batch, options=REPEATING), Write(raw_batch)],
    "RawClient.delete_range": [Write(lambda kv: kv.delete_range(b"a", None))],
    "RawClient.delete_prefix": [Write(lambda kv: kv.delete_prefix(b"a"))],
    "RawClient.coprocessor": [Write(lambda kv: kv.coprocessor("plugin", "^1", [(b"a", b"l"), (b"u", b"v")], b""))],
    "RawClient.split": [Write(lambda kv: kv.split([b"c", b"x"]))],
    "RawClient.gc": [Write(collect)],
    "Transaction.commit": [
        commit([b"a"]),
        commit(),
        commit(async_commit=False, one_pc=False),
        commit(KEYS[:2], pessimistic=True),
        commit(KEYS[:2], pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1),
    ],
    "TransactionClient.run": [Write(lambda db: db.run(put_all, [b"a"], attempts=2))],
    "TransactionClient.put": [Write(lambda db: db.put(b"a", b"new"))],
    "TransactionClient.delete": [Write(lambda db: db.delete(b"a"))],
    "TransactionClient.batch": [Write(record_batch, rows_of(ROWS))],
    "TransactionClient.delete_range": [Write(lambda db: db.delete_range(b"a", b"z"))],
    "TransactionClient.unsafe_destroy_range": [Write(lambda db: db.unsafe_destroy_range(b"a", b"z"))],
    "TransactionClient.resolve_locks": [Write(lambda db: db.resolve_locks(), leave_locks)],
    "TransactionClient.gc": [Write(collect)],
    "TransactionClient.set_gc_barrier": [Write(set_barrier)],
    "TransactionClient.delete_gc_barrier": [Write(lambda db: db.delete_gc_barrier("backup"), set_barrier)],
    "TransactionClient.split": [Write(lambda db: db.split([b"c", b"x"], scatter=True, wait=True))],
    "TransactionClient.scatter": [Write(scatter)],
    "Table.build_index": [Write(lambda db: ROWS.build_index(db, "age", batch=1), rows_of(UNINDEXED_ROWS))],
    "Table.drop_index": [Write(lambda db: UNINDEXED_ROWS.drop_index(db, "age", batch=1), rows_of(ROWS))],
    "Table.check": [Write(lambda db: ROWS.check(db, repair=True, batch=1), damaged_index)],
    "Table.truncate": [Write(lambda db: ROWS.truncate(db, batch=1), rows_of(ROWS))],
    "Table.sweep": [Write(lambda db: LOGINS.sweep(db, batch=1), lambda db: db.run(LOGINS.put, Login(1, "a", PAST)))],
    "Select.update": [Write(lambda db: ROWS.select(ROWS.c.age < 99).update(db, age=ROWS.c.age + 1), rows_of(ROWS))],
    "Select.delete": [Write(lambda db: ROWS.select(ROWS.c.age < 99).delete(db), rows_of(ROWS))],
    "Select.backfill": [Write(lambda db: ROWS.select().backfill(db, lambda _: {"age": 99}, batch=1), rows_of(ROWS))],
    "Select.delete_in_steps": [
        Write(lambda db: ROWS.select(ROWS.c.age < 99).delete_in_steps(db, batch=1), rows_of(ROWS))
    ],
    "Counter.add_now": [Write(lambda db: Counter("visits", shards=1).add_now(db, 1))],
    "Sequence.next": [Write(lambda db: Sequence("ids").next(db))],
    "Sequence.next_many": [Write(lambda db: Sequence("ids").next_many(db, 3))],
    "Sequence.advance": [Write(lambda db: Sequence("ids").advance(db, 500))],
    "Table.update": [Write(lambda db: ROWS.update(db, 1, age=99), rows_of(ROWS))],
    "Table.upsert": [Write(lambda db: ROWS.upsert(db, Row(1, 1), update={"age": ROWS.c.age + 1}), rows_of(ROWS))],
    "Table.upsert_many": [Write(lambda db: ROWS.upsert_many(db, [Row(1, 97), Row(900, 1)]), rows_of(ROWS))],
    "Table.update_many": [Write(lambda db: ROWS.update_many(db, {1: {"age": 98}, 2: {"age": 99}}), rows_of(ROWS))],
    "Lease.acquire": [Write(lambda db: Lease("leader").acquire(db))],
    "Lease.renew": [leased("renew")],
    "Lease.release": [leased("release")],
    "Log.append": [Write(lambda db: Log("events").append(db, b"new"))],
    "Log.trim": [Write(lambda db: Log("events").trim(db, before=2), numbered_entry)],
    "GroupCommit.run": [Write(lambda db: GroupCommit(db).run(put_all, [b"a"]))],
    "bulk.load": [Write(load, rows_of(UNINDEXED_ROWS))],
}


@dataclasses.dataclass(frozen=True)
class Blocking:
    """Blocking clients of a server, and another store and its backup, which both hold `KEYS`."""

    kv: pytikv.RawClient
    db: pytikv.TransactionClient
    source: pytikv.TransactionClient
    folder: str


def blocking_batch(clients: Blocking) -> Any:
    with clients.kv.batch() as batch:
        for key in KEYS:
            batch.put(key, b"new")
    return batch.result


def blocking_record_batch(clients: Blocking) -> Any:
    with clients.db.batch() as batch:
        batch.put(table(), Row(3, 30))
    return batch.result


def blocking_put_all(txn: pytikv.Transaction) -> None:
    for key in KEYS:
        txn.put(key, b"new")


BLOCKING_WRITES: dict[str, Callable[[Blocking], Any]] = {
    "RawClient.put": lambda clients: clients.kv.put(b"a", b"new"),
    "RawClient.batch_put": lambda clients: clients.kv.batch_put(dict.fromkeys(KEYS, b"new")),
    "RawClient.batch": blocking_batch,
    "TransactionClient.run": lambda clients: clients.db.run(blocking_put_all, attempts=2),
    "TransactionClient.batch": blocking_record_batch,
    "bulk.load": lambda clients: finished(bulk.load(clients.db, table(), [Row(1, 10), Row(2, 20)], max_bytes=1)),
    "backup.restore": lambda clients: backup.restore(clients.folder, clients.db, jobs=1),
    "backup.copy": lambda clients: backup.copy(clients.source, clients.db, kind="txn", jobs=1),
}

OF_CLIENTS = "close cluster_id config connect is_owner ping region_ranges serve_metrics sla url with_options"
WRITES_NOTHING = {
    "RawClient": f"{OF_CLIENTS} batch_get batch_get_ttl batch_scan checksum exists get get_ttl scan scan_prefix",
    "TransactionClient": f"{OF_CLIENTS} begin check_consistency current_timestamp gc_state get list_locks mvcc "
    "mvcc_by_start_ts safe_timestamp snapshot watch",
    "Transaction": "assert_exists assert_not_exists batch_delete batch_get batch_get_for_update batch_put commit_ts "
    "delete delete_prefix delete_range exists_for_update get get_for_update insert is_open is_pessimistic is_pipelined "
    "batch_scan id lock_keys outcome put rollback savepoint scan scan_prefix start_ts",
    "Table": "by by_for_update c delete delete_many description exists get get_for_update get_many get_many_for_update "
    "index_report index_states insert insert_many name put put_many reflect select update watch",
    "Select": "aggregate all allow_scan allow_sort arrow count count_by distinct exists explain first group_by iter "
    "limit offset one only order_by page returning reverse using values where with_children with_related",
    "Counter": "add value",
    "Sequence": "",
    "Lease": "guard",
    "Log": "follow last read",  # giving numbers changes nothing that a caller can see
    "GroupCommit": "",
    "model": "columns multi_get plan",
    "bulk": "",
    "backup": "backup list_backups prune_backups unfinished verify",
}
"""Reads, and changes within a transaction, which only its commit writes. Backups and watches hold a GC barrier."""

TWINS = [
    *(pytikv.RawClient, AsyncRawClient, pytikv.TransactionClient, AsyncTransactionClient),
    *(pytikv.Transaction, pytikv.AsyncTransaction),
]


@pytest.mark.parametrize(
    "public", [*TWINS, Table, Select, Counter, Sequence, Lease, Log, GroupCommit], ids=lambda cls: cls.__name__
)
def test_every_public_method_is_listed(public: type) -> None:
    name = public.__name__.removeprefix("Async")
    methods = {method for method in dir(public) if not method.startswith("_")}
    writes = {call.partition(".")[2] for call in WRITES if call.startswith(f"{name}.")}
    unlisted = methods - writes - set(WRITES_NOTHING[name].split())
    assert not unlisted, "add a call to WRITES for a method that writes, or else its name to WRITES_NOTHING"


@pytest.mark.parametrize("module", [model, bulk, backup], ids=lambda module: module.__name__)
def test_every_public_function_is_listed(module: Any) -> None:
    name = module.__name__.rpartition(".")[2]
    functions = {each for each in module.__all__ if inspect.isfunction(getattr(module, each))}
    assert not {f"{name}.{each}" for each in functions - set(WRITES_NOTHING[name].split())} - {
        *WRITES,
        *BLOCKING_WRITES,
    }


# --- one run ----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Run:
    """What a call reported, and what it changed: keys, and the names of other things."""

    names: list[str]
    error: TikvError | None
    errors_of_items: dict[Any, TikvError]
    changed: set[bytes | str]

    @property
    def has_failed(self) -> bool:
        return self.error is not None or bool(self.errors_of_items)


@contextlib.asynccontextmanager
async def cluster(world: World, is_raw: bool, options: dict[str, Any]) -> AsyncIterator[tuple[Any, Any]]:
    """Yield a server with three regions and a key in each, and a client."""
    addresses = {"pd_addr": "main:2379", "addr": "main:20160", "status_addr": "main:20180"}
    server: Any = Server(world.process("main"), ServeConfig(**addresses, api_version="2", insecure=True, sync=False))
    await server.start()
    codec = api.v2(0, is_raw=is_raw)
    for border in (codec.region_key(codec.encode_key(key)) for key in BORDERS):
        server.store.split(server.store.regions.search(border), [border])
    kind = AsyncRawClient if is_raw else AsyncTransactionClient
    client: Any = await kind._open(server.rt, "tikv://main:2379", {"api_version": 2, "timeout": 0.3, **options})
    try:
        if is_raw:
            await client.batch_put(dict.fromkeys(KEYS, b"old"))
        else:
            async with client.begin() as txn:
                for key in KEYS:
                    await txn.put(key, b"old")
        yield server, client
    finally:
        await client.close()
        await server.stop()


async def state_of(server: Any, client: Any, network: Network, *, with_locks: bool) -> dict[bytes | str, Any]:
    gc = server.pd.gc_states
    state: dict[bytes | str, Any] = {
        "regions": len(server.store.regions.entries),
        "safe points": (gc.txn_safe_point, gc.gc_safe_point),
        "barriers": [barrier.service_id for barrier in gc.barriers(server.rt.time())],
        "invisible": network.invisible,
        "locks": len(await client.list_locks()) if with_locks else 0,
    }
    patient = client.with_options(timeout=60)
    reader = patient if isinstance(client, AsyncRawClient) else patient.snapshot()
    return state | {key: value async for key, value in reader.scan()}


def run(name: str, write: Write, fault: Fault) -> Run:
    async def main(world: World, network: Network) -> Run:
        async with cluster(world, name.startswith("Raw"), write.options) as (server, client):
            if write.prepare is not None:
                await write.prepare(client)
            # The background work ends meanwhile.
            await server.rt.sleep(0.1)
            # A failed commit may leave locks, which are not data.
            with_locks = write.prepare is leave_locks
            before = await state_of(server, client, network, with_locks=with_locks)
            network.fault, error, result = fault, None, None
            try:
                result = await write.call(client)
            except TikvError as raised:
                error = raised
            network.fault = None
            # Requests that are on their way arrive meanwhile.
            await server.rt.sleep(1.0)
            after = await state_of(server, client, network, with_locks=with_locks)
        result = getattr(error, "result", result)
        items = result.errors if isinstance(result, BatchResult) else getattr(error, "failed", {})
        changed = {key for key in before | after if before.get(key) != after.get(key)}
        return Run(network.names, error, items, changed)

    with faulty_network() as network, World(1) as world:
        done: Run = world.run(main(world, network), 1000)
        return done


def check(done: Run, complete: Run, story: str) -> None:
    if not done.has_failed:
        # A reader notes its release in the table's description only if it can.
        assert done.changed ^ complete.changed <= {ROWS.schema.place.description_key}, f"{story}: it succeeded"
    if done.error is not None and done.error.outcome is Outcome.NOT_APPLIED:
        assert not done.changed, f"{story}: NOT_APPLIED after {done.error!r}"
    for item, error in done.errors_of_items.items():
        written = done.changed & {item} if isinstance(item, bytes) else done.changed
        assert not (written and error.outcome is Outcome.NOT_APPLIED), f"{story}: NOT_APPLIED for {item!r}"


CASES = {f"{name}-{number}": (name, write) for name, some in WRITES.items() for number, write in enumerate(some)}


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    """Background work meets the faults too, and formatting its warnings takes time."""
    caplog.set_level(logging.ERROR, "pytikv")


def faults_for(requests: list[str]) -> Iterator[Fault]:
    """Yield the faults to try on a call that sends these requests."""
    in_turn = itertools.cycle(OF_ALL_REQUESTS + OF_WRITES)
    for number, request in enumerate(requests):
        earlier = requests[:number].count(request)
        if not rpcs.is_write_name(request):
            kinds = OF_ALL_REQUESTS if not earlier or rpcs.is_write_name(requests[number - 1]) else []
        elif earlier >= 3 and request in requests[number + 1 :]:
            kinds = [next(in_turn)]
        else:
            kinds = OF_ALL_REQUESTS + OF_WRITES
        yield from (dataclasses.replace(kind, at=number) for kind in kinds)


@pytest.mark.parametrize(
    ("name", "write"),
    [
        pytest.param(*case, id=id, marks=() if id == "RawClient.put-0" else pytest.mark.long)
        for id, case in CASES.items()
    ],
)
def test_not_applied_means_that_nothing_was_written(name: str, write: Write) -> None:
    complete = run(name, write, NO_FAULT)
    assert not complete.has_failed, complete
    assert complete.changed
    for fault in faults_for(complete.names):
        check(run(name, write, fault), complete, f"{fault} of {complete.names}")

    refused = run(name, write, Fault("refused", "refused", 0))
    errors = [*refused.errors_of_items.values(), *filter(None, [refused.error])]
    assert {error.outcome for error in errors} == {Outcome.NOT_APPLIED}, "a call that sent nothing must say so"


@pytest.mark.parametrize("name", ["RawClient.put", "RawClient.batch"])
def test_a_lost_write_is_repeated_only_with_retry_lost_writes(name: str) -> None:
    repeating, once = WRITES[name]
    complete, fault = run(name, once, NO_FAULT), Fault("lost", "served", 0)
    assert len(run(name, once, fault).names) == len(complete.names)
    assert len(run(name, repeating, fault).names) == len(complete.names) + 1


# --- blocking calls ---------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """The URL of a server with three regions of each kind, and the folder of a backup."""
    folder = str(tmp_path_factory.mktemp("backup"))
    with pytikv.TransactionClient.connect("embedded://:memory:") as source:
        source.run(blocking_put_all)
        backup.backup(source, folder, kind="txn")
    with ServerProcess(api_version="2") as server:
        for kind in (pytikv.RawClient, pytikv.TransactionClient):
            with kind.connect(server.url) as client:
                client.split(BORDERS)
        yield server.url, folder


def run_blocking(call: Callable[[Blocking], Any], clients: Blocking, network: Network, fault: Fault) -> Run:
    """Run a call on an empty store, and leave the store empty."""
    network.fault, network.names, error, result = fault, [], None, None
    try:
        result = call(clients)
    except TikvError as raised:
        error = raised
    network.fault = None
    clients.db.resolve_locks()
    changed: set[bytes | str] = {key for key, _ in itertools.chain(clients.kv.scan(), clients.db.snapshot().scan())}
    clients.kv.delete_range(b"", None)
    clients.db.run(lambda txn: [txn.delete(key) for key in changed])
    items = result.errors if isinstance(result, BatchResult) else getattr(error, "failed", {})
    return Run(network.names, error, items, changed)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name.endswith("put") else pytest.mark.long) for name in BLOCKING_WRITES]
)
def test_not_applied_means_that_a_blocking_call_wrote_nothing(name: str, served: tuple[str, str]) -> None:
    url, folder = served
    with (
        faulty_network() as network,
        pytikv.RawClient.connect(url) as kv,
        pytikv.TransactionClient.connect(url) as db,
        pytikv.TransactionClient.connect("embedded://:memory:") as source,
    ):
        source.run(blocking_put_all)
        once = functools.partial(run_blocking, BLOCKING_WRITES[name], Blocking(kv, db, source, folder), network)
        once(NO_FAULT)  # fills the caches
        complete = once(NO_FAULT)
        assert complete.changed
        assert not complete.has_failed, complete
        for number, request in enumerate(complete.names):
            for first in ("refused", "lost") if rpcs.is_write_name(request) else ("refused",):
                fault = Fault(first, "refused", number)
                check(once(fault), complete, f"{fault} of {complete.names}")


# --- cases that need several faults -----------------------------------------------------------------------------------


def test_a_lost_1pc_counts_although_the_last_error_had_the_same_text() -> None:
    """The leader changes twice.

    The second time the 1PC is applied, and the retry is then refused because of a key that is only checked.
    """
    unseen = {"KvCheckTxnStatus", "KvPrewrite"}
    other: list[Any] = []

    async def flapping(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        response = await proceed(rpc)
        if not other or rpc.name not in unseen:
            return response
        if rpc.name == "KvPrewrite" and kvrpcpb.PrewriteResponse.FromString(response).errors:
            return response
        unseen.remove(rpc.name)
        if rpc.name == "KvPrewrite":
            await other[0].run(put_all, [b"0"])
        return STALE_COMMAND

    async def main(world: World) -> None:
        async with cluster(world, False, {"interceptors": (flapping,), "timeout": 5, "isolation": "SI"}) as (
            server,
            db,
        ):
            await leave_locks(db)
            await server.rt.sleep(1.0)
            other.append(db)
            async with db.begin() as txn:
                await txn.insert(b"0", b"only checked")
                await txn.delete(b"0")
                await txn.put(b"a", b"mine")
            assert not unseen
            assert txn.outcome is Outcome.APPLIED
            assert await db.snapshot().batch_get([b"0", b"a"]) == {b"0": b"new", b"a": b"mine"}

    with World(1) as world:
        world.run(main(world), 1000)


def test_a_request_that_is_too_large_does_not_explain_an_earlier_loss() -> None:
    """The first store applies the write. The next store has a lower limit."""
    too_large = RpcError(Status.RESOURCE_EXHAUSTED, "Received message larger than max (9 vs. 4)")
    faults: list[RpcError] = []

    async def limited(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        if not faults:
            return await proceed(rpc)
        if len(faults) == 3:
            await proceed(rpc)
        raise faults.pop(0)

    async def main(world: World) -> None:
        async with cluster(world, True, {"interceptors": (limited,), **REPEATING}) as (_, kv):
            faults.extend([ConnectionLost("the response is lost"), too_large, too_large])
            with pytest.raises(pytikv.InvalidArgument) as caught:
                await kv.put(b"a", b"new")
            assert await kv.get(b"a") == b"new"
            assert caught.value.outcome is Outcome.UNDETERMINED

    with World(1) as world:
        world.run(main(world), 1000)


def test_an_item_stays_in_doubt_when_a_later_flush_fails() -> None:
    result: BatchResult[bytes] = BatchResult()
    refusal = pytikv.Overloaded("busy")
    result.note(b"a", pytikv.ConnectionFailed("lost", outcome=Outcome.UNDETERMINED))
    result.note(b"a", refusal)
    result.note(b"b", refusal)
    assert [error.outcome for error in result.errors.values()] == [Outcome.UNDETERMINED, Outcome.NOT_APPLIED]
    assert isinstance(result.errors[b"a"], pytikv.Overloaded)


def test_blocking_clients_count_the_writes_of_their_tasks() -> None:
    def refuse(progress: pytikv.Progress) -> None:
        if progress.items or progress.position is None:
            raise pytikv.Overloaded("refused by the test")

    with Serving() as server, pytikv.TransactionClient.connect(server.url) as db:
        db.split(BORDERS)
        db.run(pytikv.Transaction.put, b"a", b"1")
        with pytest.raises(pytikv.Overloaded) as caught:
            db.delete_range(b"a", b"z", on_progress=refuse)
        assert caught.value.outcome is Outcome.UNDETERMINED
        with pytest.raises(pytikv.Overloaded) as caught:
            db.delete_range(b"i", b"j", on_progress=refuse)
        assert caught.value.outcome is Outcome.NOT_APPLIED, "each call has its own count"


@pytest.mark.long
def test_an_embedded_collection_counts_its_new_safe_point() -> None:
    def fail(progress: object) -> None:
        raise pytikv.DeadlineExceeded("after the safe point has moved")

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        with pytest.raises(pytikv.DeadlineExceeded) as caught:
            db.gc(life_time=60, on_progress=fail)
        assert db.gc_state().txn_safe_point > 0
        assert caught.value.outcome is Outcome.UNDETERMINED
