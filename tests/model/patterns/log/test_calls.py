"""The calls of `Log`, on each kind of store and with both runtimes."""

import asyncio
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import DeadlineExceeded, InvalidArgument, TransactionTooLarge, WrongType
from pytikv.client.regions.features import Feature
from pytikv.model.patterns import Counter, GroupCommit, Log, LogEntry
from pytikv.model.patterns.log import numbering, pattern
from tests.support.model_drivers import DRIVERS, Blocking
from tests.support.places import Place, place

__all__ = ["place"]

EVENTS = Log("events")


def values(db: pytikv.TransactionClient) -> list[bytes]:
    entries = EVENTS.read(db, limit=100_000)
    assert [entry.number for entry in entries] == list(range(1, len(entries) + 1))
    return [entry.value for entry in entries]


def append_all(db: pytikv.TransactionClient, *entries: bytes, **options: object) -> None:
    with db.begin(**options) as txn:
        for entry in entries:
            EVENTS.append(txn, entry)


@pytest.fixture(params=DRIVERS)
def driver(request: pytest.FixtureRequest, place: Place) -> Iterator[Blocking]:
    made = DRIVERS[request.param](place.url, **place.options)
    yield made
    made.close()


def test_all_calls(driver: Blocking) -> None:
    db, do = driver.db, driver.do
    assert do(EVENTS.read(db)) == []
    assert do(EVENTS.last(db)) == 0
    assert driver.rows(db.snapshot().scan()) == []

    assert do(EVENTS.append(db, b"first")) is None
    txn = driver.begin()
    do(EVENTS.append(txn, b"second"))
    do(Log("other").append(txn, b"elsewhere"))
    do(EVENTS.append(txn, b""))
    assert do(EVENTS.read(db)) == [LogEntry(1, b"first")]
    do(txn.commit())
    undone = driver.begin()
    do(EVENTS.append(undone, b"never"))
    do(undone.rollback())

    assert do(EVENTS.read(db, after=1)) == [(2, b"second"), (3, b"")]
    assert do(EVENTS.read(db, limit=2)) == [(1, b"first"), (2, b"second")]
    assert do(Log("other").read(db)) == [(1, b"elsewhere")]
    assert do(Log("events", prefix=b"tenant").last(db)) == 0
    do(EVENTS.trim(db, before=4))
    do(EVENTS.append(db, b"fourth"))
    assert do(EVENTS.last(db)) == 4
    assert do(EVENTS.read(db, after=3)) == [(4, b"fourth")]


@pytest.mark.parametrize(
    ("isolation", "pessimistic"),
    [("serializable", False), ("serializable", True), ("SI", False), ("SI", True), ("RC", False), ("RC", True)],
)
def test_entries_commit_with_the_other_writes(place: Place, isolation: str, pessimistic: bool) -> None:
    with place.connect() as db:
        append_all(db, b"alone", isolation=isolation, pessimistic=pessimistic)
        with db.begin(isolation=isolation, pessimistic=pessimistic) as txn:
            EVENTS.append(txn, b"before")
            txn.put(b"key", txn.get(b"other") or b"value")
            EVENTS.append(txn, b"after")
        assert values(db) == [b"alone", b"before", b"after"]
        assert db.snapshot().get(b"key") == b"value"


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_savepoint_undoes_its_entries(db: pytikv.TransactionClient, pessimistic: bool) -> None:
    with db.begin(pessimistic) as txn:
        EVENTS.append(txn, b"kept")
        with txn.savepoint() as savepoint:
            EVENTS.append(txn, b"undone")
            savepoint.rollback()
            EVENTS.append(txn, b"again")
    with db.begin(pessimistic) as txn, txn.savepoint() as savepoint:
        EVENTS.append(txn, b"all undone")
        savepoint.rollback()
    assert txn.commit_ts is None
    assert values(db) == [b"kept", b"again"]


@pytest.mark.parametrize("pessimistic", [False, True])
def test_an_entry_is_read_although_its_transaction_has_locked_its_key(place: Place, pessimistic: bool) -> None:
    with place.connect() as db:
        with db.begin(pessimistic) as txn:
            EVENTS.append(txn, b"locked")
            txn.lock_keys([key for key, _ in txn.scan(keys_only=True)])
            EVENTS.append(txn, b"plain")
        assert values(db) == [b"locked", b"plain"]


@pytest.mark.needs(Feature.PIPELINED)
def test_a_pipelined_transaction_flushes_its_entries(place: Place) -> None:
    many = [b"%d" % number for number in range(20)] + [b""]
    with place.connect() as db:
        with db.begin(pipelined=True, isolation="SI", flush_keys=4, flush_bytes=1) as txn:
            for entry in many:
                EVENTS.append(txn, entry)
            assert txn._core._writes.pipeline.has_flushed
            assert EVENTS.read(db) == []
        append_all(db, b"too small to flush", pipelined=True, isolation="SI")
        assert values(db) == [*many, b"too small to flush"]


def test_a_transaction_larger_than_a_batch_stays_together(db: pytikv.TransactionClient, monkeypatch) -> None:
    monkeypatch.setattr(numbering, "BATCH_ENTRIES", 2)
    large = [bytes([number]) * 60_000 for number in range(5)]
    append_all(db, b"a", b"b", b"c")
    append_all(db, *large)
    append_all(db, b"d")
    assert values(db) == [b"a", b"b", b"c", *large, b"d"]
    assert [key for key, _ in db.snapshot().scan(keys_only=True) if b"queue" in key] == []


def test_entries_count_toward_the_limits_of_their_transaction(db: pytikv.TransactionClient) -> None:
    with db.begin(max_txn_bytes=1000) as txn:
        EVENTS.append(txn, b"x" * 600)
        with pytest.raises(TransactionTooLarge, match="max_txn_bytes"):
            EVENTS.append(txn, b"y" * 600)
    assert values(db) == [b"x" * 600]


@pytest.mark.parametrize("option", ["max_entry_bytes", "max_txn_bytes"])
def test_the_limits_of_a_client_apply_to_its_appends(place: Place, option: str) -> None:
    with place.connect(**{option: 500}) as db:
        for append in (EVENTS.append, append_all):
            append(db, b"x" * 400)
            with pytest.raises(TransactionTooLarge, match=f"{option}=500"):
                append(db, b"y" * 500)
        assert values(db) == [b"x" * 400] * 2


def test_the_defaults_of_a_client_do_not_limit_its_reads_and_trims(place: Place) -> None:
    with place.connect(causal=True) as db, place.connect(causal=True, max_entry_bytes=1, max_txn_bytes=1) as reader:
        append_all(db, b"x" * 1000, b"y" * 300_000)
        assert EVENTS.last(reader) == 2
        EVENTS.append(db, b"read")
        assert values(reader) == [b"x" * 1000, b"y" * 300_000, b"read"]
        EVENTS.append(db, b"followed")
        assert next(EVENTS.follow(reader, after=3)) == (4, b"followed")
        EVENTS.append(db, b"trimmed")
        EVENTS.trim(reader, before=6)
        assert EVENTS.read(reader, after=5) == []
        with pytest.raises(InvalidArgument, match="trimmed before 6"):
            EVENTS.read(db)


def test_causal_clients_keep_the_order_of_commits_that_have_returned(place: Place) -> None:
    with place.connect(causal=True) as first, place.connect(causal=True) as second:
        expected = []
        for number, (writer, reader) in enumerate([(first, second), (second, first)] * 3):
            EVENTS.append(writer, b"%d alone" % number)
            append_all(reader, b"%d in a block" % number)
            expected += [b"%d alone" % number, b"%d in a block" % number]
            assert values(writer) == expected


@pytest.mark.long
def test_a_reader_can_move_the_largest_entry(place: Place) -> None:
    largest = b"x" * ((6 << 20) - len(EVENTS._keys.entry(2**64 - 1)))
    with place.connect() as db, place.connect(max_entry_bytes=1, max_txn_bytes=1) as reader:
        with pytest.raises(TransactionTooLarge, match="Nothing was appended"):
            append_all(db, largest + b"x", max_entry_bytes=7 << 20)
        append_all(db, largest, max_entry_bytes=7 << 20)
        assert EVENTS.read(reader) == [(1, largest)]


def test_positions_outside_the_log_raise(db: pytikv.TransactionClient, monkeypatch) -> None:
    monkeypatch.setattr(pattern, "BATCH_ENTRIES", 2)
    append_all(db, *[b"x"] * 7)
    with pytest.raises(InvalidArgument, match="ends at 7"):
        EVENTS.trim(db, before=9)
    EVENTS.trim(db, before=6)
    EVENTS.trim(db, before=3)
    assert [entry.number for entry in EVENTS.read(db, after=5)] == [6, 7]
    assert sum(b"entry" in key for key, _ in db.snapshot().scan()) == 2
    assert EVENTS.read(db, after=7) == []
    for read in (EVENTS.read, lambda db, after: next(EVENTS.follow(db, after=after))):
        for after in (0, 4):
            with pytest.raises(InvalidArgument, match=f"no entry {after + 1} any more: it was trimmed before 6"):
                read(db, after=after)
        with pytest.raises(InvalidArgument, match="position 8 is beyond the end of log 'events', which is 7"):
            read(db, after=8)
    with pytest.raises(InvalidArgument, match="trimmed"):
        EVENTS.read(db, limit=1)


def test_bad_arguments(db: pytikv.TransactionClient) -> None:
    with db.begin() as txn:
        for call in (EVENTS.read, EVENTS.follow, EVENTS.last, lambda one: EVENTS.trim(one, before=1)):
            with pytest.raises(WrongType, match="must be a transaction client"):
                call(txn)
        for call in (lambda: EVENTS.append(db, b"x"), lambda: EVENTS.trim(db, before=1)):
            with pytest.raises(InvalidArgument, match="of log 'events' was given the client inside a transaction"):
                call()
    with pytest.raises(WrongType, match="must be bytes"):
        EVENTS.append(db, "text")
    with pytest.raises(WrongType, match="read-only"):
        EVENTS.append(db.snapshot(), b"x")
    with pytest.raises(WrongType, match="name of a log"):
        Log("")
    for options in ({"after": -1}, {"limit": 0}, {"after": "1"}):
        with pytest.raises(InvalidArgument, match=next(iter(options))):
            EVENTS.read(db, **options)
    assert EVENTS.last(db) == 0


def test_a_blocking_follower_waits_until_its_deadline(place: Place) -> None:
    with place.connect() as db, ThreadPoolExecutor(1) as pool:
        append_all(db, b"old")
        entries = EVENTS.follow(db)
        assert next(entries) == (1, b"old")
        waiting = pool.submit(next, entries)
        append_all(db, b"new")
        assert waiting.result(60) == (2, b"new")
        with pytest.raises(DeadlineExceeded), pytikv.deadline(0.02):
            next(entries)


def test_an_asyncio_follower_can_be_cancelled(place: Place) -> None:
    async def main() -> None:
        async with await pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            seen: asyncio.Queue[LogEntry] = asyncio.Queue()

            async def follow() -> None:
                async for entry in EVENTS.follow(db):
                    seen.put_nowait(entry)

            follower = asyncio.create_task(follow())
            await EVENTS.append(db, b"new")
            assert await asyncio.wait_for(seen.get(), 60) == (1, b"new")
            follower.cancel()
            with pytest.raises(asyncio.CancelledError):
                await follower
            await EVENTS.append(db, b"later")
            assert await EVENTS.last(db) == 2

    asyncio.run(main())


def test_tasks_may_share_a_transaction(place: Place) -> None:
    async def main() -> list[LogEntry]:
        async with await pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            async with db.begin() as txn:
                await asyncio.gather(*(EVENTS.append(txn, b"%d" % number) for number in range(3)))
            return await EVENTS.read(db)

    assert asyncio.run(main()) == [(1, b"0"), (2, b"1"), (3, b"2")]


def test_the_calls_of_a_group_commit_keep_their_order(place: Place) -> None:
    async def event(txn: pytikv.AsyncTransaction, fails: bool) -> None:
        version = int(await txn.get(b"version") or 0) + 1
        await txn.put(b"version", b"%d" % version)
        await EVENTS.append(txn, b"%d begins" % version)
        await EVENTS.append(txn, b"%d ends" % version)
        commits.add(txn.start_ts)
        if fails:
            raise LookupError

    async def main() -> list[LogEntry]:
        async with await pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            groups = GroupCommit(db)
            await asyncio.gather(*(groups.run(event, at % 3 == 2) for at in range(12)), return_exceptions=True)
            return await EVENTS.read(db)

    commits: set[int] = set()
    expected = [b"%d %s" % (version, word) for version in range(1, 9) for word in (b"begins", b"ends")]
    assert [entry.value for entry in asyncio.run(main())] == expected
    assert len(commits) < 12 or not place.has_regions


def test_two_consumers_handle_each_entry_once(place: Place) -> None:
    handled, start = Counter("handled"), threading.Barrier(2)

    def handle(txn: pytikv.Transaction, entry: LogEntry) -> None:
        if entry.number > int(txn.get(b"position") or 0):
            handled.add(txn, int(entry.value))
            txn.put(b"position", b"%d" % entry.number)

    def consume() -> None:
        with place.connect() as db:
            start.wait(60)
            for entry in itertools.islice(EVENTS.follow(db), 6):
                db.run(handle, entry)

    with place.connect() as db, ThreadPoolExecutor(2) as pool:
        consumers = [pool.submit(consume) for _ in range(2)]
        for digit in range(6):
            EVENTS.append(db, b"%d" % 10**digit)
        for consumer in consumers:
            consumer.result(60)
        assert handled.value(db) == 111_111
