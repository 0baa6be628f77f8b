"""Transactions are retried until the timeout of a call."""

import asyncio
import dataclasses
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import pytikv
from pytikv.model import Sequence, Table
from pytikv.model.batch import batch
from pytikv.model.patterns import Counter, GroupCommit, Lease
from tests.support.serving import Serving

TIMEOUT_S = 0.02


@dataclasses.dataclass
class Page:
    number: int
    text: str


PAGES = Table("page_in_time", Page, key="number")


@pytest.fixture(scope="module")
def gone() -> Iterator[str]:
    """A client whose server has stopped since the client connected."""
    with Serving("1") as server:
        db = pytikv.TransactionClient.connect(server.url)
        db.run(lambda txn: txn.put(b"k", b"v"))
    yield db.with_options(timeout=TIMEOUT_S)
    db.close()


def put(txn: Any) -> None:
    txn.put(b"k", b"v")


def write_batch(db: pytikv.TransactionClient) -> None:
    with batch(db) as writer:
        writer.put(PAGES, Page(1, "a"))
    raise next(iter(writer.result.errors.values()))


@pytest.mark.parametrize(
    "work",
    [
        lambda db: db.run(put),
        write_batch,
        lambda db: db.run(put, pessimistic=True),
        lambda db: GroupCommit(db).run(put),
        lambda db: Counter("c").add_now(db),
        lambda db: Lease("l").acquire(db),
        lambda db: Sequence("s").next(db),
    ],
    ids=["run", "batch", "pessimistic", "group", "counter", "lease", "sequence"],
)
def test_without_a_server_all_attempts_take_the_time_of_one_call(
    gone: Any, work: Callable[[Any], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = gone._core._backend
    timestamp, allowed_s = backend.timestamp, []
    sleep, slept_s, caller = backend.rt.sleep, [], threading.get_ident()

    async def recorded_sleep(seconds: float) -> None:
        # The client's background thread has pauses of its own.
        if threading.get_ident() == caller:
            slept_s.append(seconds)
        await sleep(seconds)

    async def use_all_time(deadline: float) -> Any:
        allowed_s.append(deadline - backend.rt.now())
        try:
            return await timestamp(deadline)
        finally:
            await backend.rt.sleep(TIMEOUT_S)

    monkeypatch.setattr(backend, "timestamp", use_all_time)
    monkeypatch.setattr(backend.rt, "sleep", recorded_sleep)
    with pytest.raises(pytikv.TikvError, match=r"gave up after \d+ attempts? in") as caught:
        work(gone)
    assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
    assert len(allowed_s) == 1
    assert allowed_s[0] <= TIMEOUT_S
    # Nothing else waits either.
    assert TIMEOUT_S <= sum(slept_s) <= 3 * TIMEOUT_S


def test_run_retries_the_begin_of_a_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_twice(backend: Any) -> None:
        timestamp, calls = type(backend).timestamp, []

        async def failing(self: Any, deadline: float) -> Any:
            calls.append(1)
            if len(calls) < 3:
                raise pytikv.ConnectionFailed("no PD")
            return await timestamp(self, deadline)

        monkeypatch.setattr(type(backend), "timestamp", failing)

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        fail_twice(db._core._backend)
        db.run(put)
        monkeypatch.undo()
        assert db.snapshot().get(b"k") == b"v"

    async def body() -> None:
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            fail_twice(db._backend)
            await db.run(lambda txn: txn.put(b"k", b"v"))
            monkeypatch.undo()
            assert await db.snapshot().get(b"k") == b"v"

    asyncio.run(body())
