"""Batch writers for records: when they write, what they refuse, and their result. Reads from many tables."""

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pytikv.client.txn.batches import record_batches as batches
from pytikv.embedded.txn import EmbeddedTxn
from pytikv.errors import IncompleteWrite, InvalidArgument, Outcome
from pytikv.model import Table, UniqueViolation
from pytikv.model.batch import BatchWriter, batch, multi_get
from pytikv.observe import telemetry
from tests.support.cases import each_value, only
from tests.support.model_drivers import DRIVERS
from tests.support.older_tikv import OWN_REGIONS
from tests.support.table_fixtures import every_driver
from tests.support.table_parts import row_key_of, writer_of
from tests.support.waiting import until


@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int = 0
    photo: bytes = b""


@dataclasses.dataclass
class Seat:
    flight: str
    row: int


users = Table("batch-user", User, key="id", unique=["email"], index=["age"], groups={"photo": ["photo"]})
seats = Table("batch-seat", Seat, key=("flight", "row"))


def fill(driver: Any, work: Callable[[Callable[..., Any], Any], None], *, fails: bool = False, **options: Any) -> Any:
    """Run `work(do, writer)` in the writer's block, and return the writer. `fails`: some items must fail."""
    writer = driver.db.batch(**options)
    enter, leave = ("__enter__", "__exit__") if isinstance(writer, BatchWriter) else ("__aenter__", "__aexit__")
    driver.do(getattr(writer, enter)())
    work(driver.do, writer)
    with pytest.raises(IncompleteWrite) if fails else contextlib.nullcontext():
        driver.do(getattr(writer, leave)(None, None, None))
    return writer


def stored(driver: Any, table: Table[Any]) -> list[Any]:
    return driver.rows(table.select().iter(driver.db.snapshot()))


def user(n: int, **changes: Any) -> User:
    return User(n, **{"email": f"u{n}", "age": n % 7, **changes})


def test_puts_and_deletes_of_several_tables(driver: Any) -> None:
    def first(do: Any, writer: Any) -> None:
        for n in range(300):
            do(writer.put(users, user(n)))
            do(writer.put(seats, Seat("LH", n)))

    def second(do: Any, writer: Any) -> None:
        do(writer.delete(users, 5))
        do(writer.delete(seats, ("LH", 7)))
        do(writer.put(users, user(6, age=99)))
        do(writer.put(users, user(1000, email="u5")))  # the value of the deleted row

    assert fill(driver, first).result.written == 600
    writer = fill(driver, second)
    assert (writer.result.written, writer.result.is_complete) == (4, True)
    assert len(stored(driver, users)) == 300
    assert len(stored(driver, seats)) == 299
    assert driver.do(users.by(driver.begin(), email="u5")).id == 1000
    assert driver.rows(users.select(age=99).iter(driver.db.snapshot())) == [user(6, age=99)]
    assert driver.do(users.check(driver.db)).is_sound


@only("driver", "blocking")
def test_the_last_operation_on_a_row_counts(driver: Any) -> None:
    def work(do: Any, writer: Any) -> None:
        do(writer.put(users, user(1)))
        do(writer.put(users, user(1, age=50)))
        do(writer.put(users, user(2)))
        do(writer.delete(users, 2))
        do(writer.delete(users, 3))
        do(writer.put(users, user(3)))

    assert fill(driver, work).result.written == 3
    assert stored(driver, users) == [user(1, age=50), user(3)]


@each_value(pytest.mark.parametrize("is_known", [False, True]), every_driver)
def test_a_value_moves_from_a_row_that_goes_to_another(driver: Any, is_known: bool) -> None:
    fill(driver, lambda do, writer: [do(writer.put(users, user(n))) for n in (3, 5, 7)] and None)

    def work(do: Any, writer: Any) -> None:
        for new, old in ((1, 5), (9, 7)):
            do(writer.put(users, user(new, email=f"u{old}")))
            do(writer.delete(users, old))
        if is_known:
            do(writer.put(users, user(3)))

    assert fill(driver, work).result.written == 4 + is_known
    assert {row.id: row.email for row in stored(driver, users)} == {1: "u5", 3: "u3", 9: "u7"}
    assert driver.do(users.check(driver.db)).is_sound


@each_value(pytest.mark.parametrize("step", [1, -1]), every_driver)
def test_rows_take_over_the_values_of_their_neighbours(driver: Any, monkeypatch: pytest.MonkeyPatch, step: int) -> None:
    """As when somebody is inserted into a numbered list. The rows are in several transactions."""
    monkeypatch.setattr(EmbeddedTxn, "prewrite_bytes", 2000)
    fill(driver, lambda do, writer: [do(writer.put(users, user(n))) for n in range(1, 80)] and None)

    def work(do: Any, writer: Any) -> None:
        for n in range(1, 80):
            do(writer.put(users, user(n, email=f"u{n + step}")))

    result = fill(driver, work).result
    assert (result.written, result.errors) == (79, {})
    assert [row.email for row in stored(driver, users)] == [f"u{n + step}" for n in range(1, 80)]
    assert driver.do(users.check(driver.db)).is_sound


@each_value(pytest.mark.parametrize("options", [{}, {"shards": 8}], ids=str), every_driver)
def test_rows_are_written_in_the_order_of_their_keys(
    driver: Any, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    """So neighbours share a transaction and can swap unique values, and the lower key gets a disputed value."""
    monkeypatch.setattr(EmbeddedTxn, "prewrite_bytes", 2000)
    table = Table("batch-order", User, key="id", unique=["email"], **options)

    def written(emails: dict[int, str], *, fails: bool = False) -> Any:
        def work(do: Any, writer: Any) -> None:
            for n in reversed(emails):
                do(writer.put(table, User(n, emails[n])))

        return fill(driver, work, fails=fails, concurrency=1).result

    emails = {n: f"u{n}" for n in range(100, 180)}
    assert written(emails).written == 80
    assert written(emails | {102: "u103", 103: "u102", 104: "u105", 105: "u104"}).errors == {}
    refused = written({n: f"v{n // 2}" for n in range(200, 220)}, fails=True).errors
    assert sorted(key for _, key in refused) == list(range(201, 220, 2))


@each_value(pytest.mark.parametrize("duplicates", [1, 7]), every_driver)
def test_a_refused_record_does_not_affect_others(driver: Any, duplicates: int) -> None:
    def work(do: Any, writer: Any) -> None:
        for n in range(200):
            do(writer.put(users, user(n, email="same" if n < duplicates + 1 else f"u{n}")))

    result = fill(driver, work, fails=True).result
    assert (result.written, len(result.errors), result.unprocessed) == (200 - duplicates, duplicates, [])
    for (name, key), error in result.errors.items():
        assert name == "batch-user"
        assert key <= duplicates
        assert isinstance(error, UniqueViolation)
        assert (error.index, error.value, error.outcome) == ("email", ("same",), Outcome.NOT_APPLIED)
    assert driver.do(users.check(driver.db)).is_sound


def test_a_record_that_does_not_fit_is_refused_at_once(driver: Any) -> None:
    def work(do: Any, writer: Any) -> None:
        do(writer.put(users, user(1)))
        with pytest.raises(InvalidArgument, match="field 'email' of table 'batch-user'"):
            do(writer.put(users, user(2, email=5)))
        with pytest.raises(InvalidArgument, match="stores records of class User"):
            do(writer.put(users, Seat("LH", 1)))

    assert fill(driver, work).result.written == 1


@each_value(
    pytest.mark.parametrize(("options", "flushes"), [({"max_items": 25}, 4), ({"max_bytes": 1000}, 7), ({}, 0)]),
    every_driver,
)
def test_a_full_batch_is_written(driver: Any, options: dict[str, int], flushes: int) -> None:
    seen = []

    def work(do: Any, writer: Any) -> None:
        for n in range(100):
            do(writer.put(users, user(n)))
            seen.append(writer.result.written)

    assert fill(driver, work, **options).result.written == 100
    steps = len(set(seen) - {0})
    assert steps == flushes if "max_items" in options or not options else steps > flushes
    if "max_items" in options:
        assert sorted(set(seen)) == [0, 25, 50, 75, 100]


@each_value(
    pytest.mark.parametrize(
        "options", [{}, {"shards": 4}, {"groups": {"photo": ["photo"]}}, {"keys": "text"}], ids=str
    ),
    every_driver,
)
def test_a_row_has_one_place_and_counts_with_all_its_bytes(driver: Any, options: dict[str, Any]) -> None:
    table = Table("batch-form", User, key="id", unique=["email"], index=["age"], **options)

    def work(do: Any, writer: Any) -> None:
        for n in range(20):
            do(writer.put(table, user(n)))
            do(writer.delete(table, n) if n % 2 else writer.put(table, user(n, age=50)))

    assert fill(driver, work).result.written == 20
    assert sorted(stored(driver, table), key=lambda row: row.id) == [user(n, age=50) for n in range(0, 20, 2)]
    assert driver.do(table.check(driver.db)).is_sound
    operation = writer_of(table).put_operation(user(1, photo=b"photo"))
    assert operation.size == sum(len(key + value) for key, value in operation.row.puts.items())


def test_an_exception_writes_nothing_more(driver: Any) -> None:
    writer = driver.db.batch(max_items=10)
    for n in range(15):
        driver.do(writer.put(users, user(n)))
    error = ValueError("stop")
    name = "__exit__" if isinstance(writer, BatchWriter) else "__aexit__"
    driver.do(getattr(writer, name)(ValueError, error, None))
    assert len(stored(driver, users)) == 10
    assert (writer.result.written, writer.result.errors) == (10, {})
    with pytest.raises(InvalidArgument, match="the batch has ended"):
        driver.do(writer.put(users, user(1)))


@pytest.mark.long
@pytest.mark.parametrize("kind", [KeyboardInterrupt, RuntimeError])
@pytest.mark.own_server("needs the order in which the embedded store serves tasks")
def test_interrupted_work_is_in_the_result(
    driver: Any, monkeypatch: pytest.MonkeyPatch, kind: type[BaseException]
) -> None:
    insert = batches._insert
    calls = 0
    if isinstance(driver, DRIVERS["asyncio"]) and kind is KeyboardInterrupt:
        kind = asyncio.CancelledError  # asyncio turns KeyboardInterrupt into this

    async def interrupted(txn: Any, operations: Any) -> None:
        nonlocal calls
        await insert(txn, operations)
        calls += 1
        if calls == 2:
            raise kind

    writer = driver.db.batch(concurrency=4, max_bytes=16 << 20)
    for n in range(256):
        driver.do(writer.put(users, user(n, photo=b"p" * 20_000)))
    with monkeypatch.context() as patch:
        patch.setattr(batches, "_insert", interrupted)
        with pytest.raises(kind):
            driver.do(writer.flush())
    result = writer.result
    assert result.written + len(result.errors) == 256
    assert len(result.unprocessed) == len(result.errors) >= 20
    assert {error.outcome for error in result.errors.values()} == {Outcome.UNDETERMINED}
    there = {row.id for row in stored(driver, users)}
    assert there.issuperset(set(range(256)) - {key for _, key in result.errors})
    for _, key in result.unprocessed:  # they can be retried safely
        driver.do(writer.put(users, user(key)))
    # The result covers all flushes, so the next one would raise the earlier errors.
    result.errors.clear()
    driver.do(writer.flush())
    assert len(stored(driver, users)) == 256
    assert driver.do(users.check(driver.db)).is_sound


def test_bad_options(driver: Any) -> None:
    for options in ({"max_items": 0}, {"max_bytes": 0}, {"concurrency": 0}, {"concurrency": 1025}):
        with pytest.raises(InvalidArgument):
            driver.db.batch(**options)
    with pytest.raises(InvalidArgument, match="a transaction client"):
        batch(5)  # type: ignore[arg-type]


@only("driver", "asyncio")
def test_tables_of_one_name_under_several_prefixes_do_not_mix(driver: Any) -> None:
    other = Table("batch-seat", Seat, key=("flight", "row"), prefix=b"other/")

    def work(do: Any, writer: Any) -> None:
        do(writer.put(seats, Seat("LH", 1)))
        do(writer.put(other, Seat("LH", 1)))

    assert fill(driver, work).result.written == 2
    assert len(stored(driver, seats)) == len(stored(driver, other)) == 1


@only("driver", "blocking")
def test_a_writer_that_expects_new_rows_meets_old_ones(driver: Any) -> None:
    core = getattr(driver.db, "_core", driver.db)
    fill(driver, lambda do, writer: [do(writer.put(users, user(n))) for n in range(0, 100, 10)] and None)
    for start in (0, 100):
        made = batches.AsyncBatchWriter(core, max_items=None, max_bytes=1 << 20, concurrency=2, expect_new=True)
        writer: Any = made if core is driver.db else BatchWriter(made, driver.db._rt)
        for n in range(start, start + 150):
            driver.do(writer.put(users, user(n, age=77)))
        driver.do(writer.delete(users, start + 1))
        assert driver.do(writer.flush()).written == 150
    assert [row.id for row in stored(driver, users)] == [n for n in range(250) if n not in (1, 101)]
    assert {row.age for row in stored(driver, users)} == {77}
    assert driver.do(users.check(driver.db)).is_sound


def test_a_record_that_changes_after_its_put_is_written_as_it_was(driver: Any) -> None:
    for ages in ((1, 2, 3), (4, 5, 6)):  # new rows, then rows that exist

        def work(do: Any, writer: Any, ages: tuple[int, ...] = ages) -> None:
            reused = user(0)
            for reused.id, reused.age in enumerate(ages):
                reused.email = f"u{reused.id}"
                do(writer.put(users, reused))

        fill(driver, work)
        assert [(row.id, row.email, row.age) for row in stored(driver, users)] == [
            (n, f"u{n}", age) for n, age in enumerate(ages)
        ]
        assert driver.do(users.check(driver.db)).is_sound


def test_multi_get_of_several_tables(driver: Any) -> None:
    def work(do: Any, writer: Any) -> None:
        for n in range(100):
            do(writer.put(users, user(n, photo=b"p" * 100)))
        do(writer.put(seats, Seat("LH", 1)))

    fill(driver, work)
    snapshot = driver.db.snapshot()
    found = driver.do(
        multi_get(snapshot, {users: [*range(99, -1, -1), 500], seats: [("LH", 1)]}, fields={users: ["email"]})
    )
    assert found[users] == [*({"email": f"u{n}"} for n in range(99, -1, -1)), None]
    assert found[seats] == [Seat("LH", 1)]


@contextlib.contextmanager
def requests() -> Iterator[list[str]]:
    """Collect the names of the requests that a block sends."""
    sent: list[str] = []

    class Noting(telemetry.Sink):
        def on_step(self, record: Any, step: telemetry.CallStep) -> None:
            if step.kind == "rpc" or (step.kind, step.name) == ("tso", "request"):
                sent.append(step.name)

    sink = Noting()
    telemetry.install(sink)
    try:
        yield sent
    finally:
        telemetry.remove(sink)


@pytest.mark.needs(OWN_REGIONS)
@pytest.mark.usefixtures("lasting_leases")
def test_new_rows_take_a_timestamp_and_a_prewrite(new_place: Any) -> None:
    with new_place("served v2").connect() as db:
        for start in (0, 10):  # the first batch learns the region, and creates the catalog's row
            with requests() as sent, db.batch() as writer:
                for n in range(start, start + 10):
                    writer.put(users, user(n))
            assert writer.result.written == 10
    assert sent == ["request", "KvPrewrite"]  # the first one is for a timestamp


@pytest.mark.needs(OWN_REGIONS)
@pytest.mark.usefixtures("lasting_leases")
def test_deletions_among_new_rows_are_read_together(new_place: Any) -> None:
    with new_place("served v2").connect() as db:
        with db.batch() as writer:
            for n in range(10):
                writer.put(users, user(n))
        with requests() as sent, db.batch() as writer:
            for n in range(10):
                writer.delete(users, n)
                writer.put(users, user(10 + n))
        assert [row.id for row in users.select().iter(db.snapshot())] == list(range(10, 20))
    # The second read measures the old values.
    assert [name for name in sent if name != "request"] == ["KvBatchGet", "KvBatchGet", "KvPrewrite"]


@pytest.mark.long(on_tikv=True)
@pytest.mark.needs(OWN_REGIONS)
@pytest.mark.usefixtures("lasting_leases")
def test_a_hundred_keys_take_one_round_of_requests(new_place: Any) -> None:
    with new_place("served v2").connect() as db:
        with db.batch() as writer:
            for n in range(100):
                writer.put(users, user(n, photo=b"p" * 5000))
        # Secondary keys are committed in the background, and a read that meets a lock is sent again.
        until(lambda: not db.list_locks())
        db.split([row_key_of(users, 50)])
        snapshot = db.snapshot()
        users.get_many(snapshot, range(100))  # now the client knows the regions
        with requests() as sent:
            found = users.get_many(db.snapshot(), range(100), fields=["email"])
    assert [row["email"] for row in found if row] == [f"u{n}" for n in range(100)]
    assert [name for name in sent if name != "request"] == ["KvBatchGet"] * 2, sent  # one per region, at the same time
