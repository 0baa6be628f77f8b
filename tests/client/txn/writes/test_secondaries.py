"""The commit of secondary keys, whose responses nobody waits for, against a server on sockets."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

import anyio
import pytest

import pytikv
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.writes.cleanup import Post
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_LOCK
from tests.support.txn_world import Fault, simulated
from tests.support.waiting import until

KEYS = [b"a", b"m", b"z"]
KINDS: dict[str, dict[str, Any]] = {"2PC": {"async_commit": False, "one_pc": False}, "async commit": {"one_pc": False}}


class Server:
    """A server that has the keys in several regions."""

    def __init__(self, serving: Any) -> None:
        self.url = serving.url
        self.store = serving.server.store
        self.split(b"k")

    def split(self, key: bytes) -> None:
        with pytikv.TransactionClient.connect(self.url) as db:
            db.split([key])

    @property
    def locks(self) -> int:
        return len(list(self.store.engine.scan(CF_LOCK)))


@pytest.fixture
def server(serving: Any) -> Iterator[Server]:
    with serving("1") as running:
        yield Server(running)


@pytest.fixture
def db(server: Server) -> Iterator[pytikv.TransactionClient]:
    with pytikv.TransactionClient.connect(server.url) as client:
        yield client


def write(db: pytikv.TransactionClient, **options: Any) -> None:
    with db.begin(**options) as txn:
        for key in KEYS:
            txn.put(key, b"value")


def replace_post(db: pytikv.TransactionClient, before: Any = None, after: Any = None) -> list[bool]:
    """Run `before` and `after` around each request, and return a list that gets the results."""
    shared = db._core._backend.shared
    post, sent = shared[Post], []

    async def replaced(backend: Any, rpc: Any, region: Any, *arguments: Any) -> bool:
        if before is not None:
            before()
        is_sent = await post(backend, rpc, region, *arguments)
        if after is not None:
            await after(backend, region)
        sent.append(is_sent)
        return is_sent

    shared[Post] = replaced
    return sent


@pytest.mark.parametrize("kind", KINDS)
def test_secondaries_are_committed_without_another_thread(
    server: Server, db: pytikv.TransactionClient, kind: str
) -> None:
    sent = replace_post(db)
    background = Background.of(db._core._backend)
    started: list[Any] = []
    background.start = started.append  # type: ignore[method-assign,assignment]
    for _ in range(3):
        write(db, **KINDS[kind])
        until(lambda: not server.locks)
    assert all(sent)
    assert not started
    # Only the responses of the last transaction are left. The next call reads them.
    assert len(background.unanswered) <= len(KEYS)
    db.snapshot().get(b"a")
    db.snapshot().get(b"z")
    until(lambda: not background.unanswered)
    del background.start  # type: ignore[method-assign]


@pytest.mark.parametrize("kind", KINDS)
def test_a_region_that_has_changed(server: Server, db: pytikv.TransactionClient, kind: str) -> None:
    """The store refuses the requests, so the background repeats them."""
    split_at = iter([b"b", b"y", b"x"])
    sent = replace_post(db, before=lambda: server.split(next(split_at)))
    write(db, **KINDS[kind])
    assert all(sent)
    until(lambda: db.snapshot().get(b"z") is not None and not server.locks)


@pytest.mark.parametrize("kind", KINDS)
def test_an_idle_client_repeats_a_refused_request(server: Server, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr("pytikv.rt.housekeeper.PARK_AFTER_S", 3600.0)
    split_at = iter([b"b", b"y", b"x"])
    with pytikv.TransactionClient.connect(server.url) as db:
        sent = replace_post(db, before=lambda: server.split(next(split_at)))
        write(db, **KINDS[kind])
        assert all(sent)
        until(lambda: not server.locks, 5)


@pytest.mark.parametrize("kind", KINDS)
def test_a_connection_that_is_lost(server: Server, db: pytikv.TransactionClient, kind: str) -> None:
    async def abort(backend: Any, region: Any) -> None:
        channel = await backend._cluster.pool.channel(region.leader.store.address, backend.rt.now() + 5)
        channel.abort("lost")

    sent = replace_post(db, after=abort)
    write(db, **KINDS[kind])
    assert sent[0]
    until(lambda: not server.locks)


@pytest.mark.parametrize("kind", KINDS)
def test_no_lock_is_left_when_the_client_closes(server: Server, kind: str) -> None:
    with pytikv.TransactionClient.connect(server.url) as db:
        write(db, **KINDS[kind])
    assert not server.locks


@pytest.mark.parametrize("kind", KINDS)
def test_no_lock_is_left_when_an_asyncio_client_closes(server: Server, kind: str) -> None:
    async def main() -> None:
        async with await pytikv.AsyncTransactionClient.connect(server.url) as db:
            for _ in range(3):
                async with db.begin(**KINDS[kind]) as txn:
                    for key in KEYS:
                        await txn.put(key, b"value")

    asyncio.run(main())
    assert not server.locks


def test_a_commit_that_fails_while_its_client_closes_removes_its_locks(server, db):
    async def commit(client, is_committing):
        async with client.begin() as txn:
            await txn.batch_get(KEYS)
            await txn.batch_put(dict.fromkeys(KEYS, b"late"))
            db.put(b"z", b"first")
            is_committing.set()

    async def main():
        async with await pytikv.connect_async(server.url) as client:
            is_committing = asyncio.Event()
            task = asyncio.create_task(commit(client, is_committing))
            await is_committing.wait()
        with pytest.raises(pytikv.WriteConflict):
            await task

    asyncio.run(main())
    assert not server.locks


@pytest.mark.parametrize("by_anyio", [False, True])
def test_a_transaction_that_is_cancelled_while_its_client_closes_releases_its_locks(server, by_anyio):
    async def lock(client, scope, is_locking):
        with scope:
            async with client.begin(pessimistic=True) as txn:
                await txn.batch_get(KEYS)
                await txn.get_for_update(b"a")
                is_locking.set()
                await txn.get_for_update(b"z")

    async def main():
        async with await pytikv.connect_async(server.url) as client:
            scope, is_locking = anyio.CancelScope(), asyncio.Event()
            task = asyncio.create_task(lock(client, scope, is_locking))
            await is_locking.wait()
            (scope if by_anyio else task).cancel()
        await asyncio.wait([task])
        return task.cancelled() or scope.cancelled_caught

    assert asyncio.run(main())
    assert not server.locks


@pytest.mark.long
def test_many_keys_are_left_to_the_background(server: Server, db: pytikv.TransactionClient) -> None:
    sent = replace_post(db)
    with db.begin() as txn:
        for number in range(300):
            txn.put(b"%06d" % number + b"x" * 4000, b"v")
    assert not sent
    until(lambda: not server.locks)


@pytest.mark.parametrize("kind", KINDS)
def test_a_call_with_several_transactions_does_not_wait_for_its_own_locks(new_place: Any, kind: str) -> None:
    """The jobs of tables are such calls. Each commit must be sent before the call waits for anything."""

    async def lock_and_write(txn: Any) -> None:
        for key in KEYS:
            await txn.get_for_update(key, wait=1.0)
            await txn.put(key, b"value")

    async def job() -> None:
        for _ in range(10):
            await db._core.run(lock_and_write, pessimistic=True, attempts=1, **KINDS[kind])

    place = new_place("served v2")
    place.split(b"k")
    with place.connect() as db:
        db._rt.run(job())
        assert db.snapshot().batch_get(KEYS) == dict.fromkeys(KEYS, b"value")


@pytest.mark.parametrize(
    ("response", "is_repeated"),
    [({}, False), ({"commit_version": 7}, False), ({"error": {"abort": "x"}}, True), ({"region_error": {}}, True)],
)
@simulated
async def test_a_commit_that_nobody_waits_for_is_repeated_only_after_a_refusal(node, response, is_repeated):
    async def post(*arguments):
        tell = arguments[-1]
        tell(kvrpcpb.CommitResponse(**response).SerializeToString())
        return True

    node.shared[Post] = post
    async with node.begin(one_pc=False) as txn:
        await txn.put(b"a", b"1")
    await Background.of(node).drain(node.rt.now() + 1)
    assert node.names().count("KvCommit") == is_repeated


@pytest.mark.parametrize("fails", [False, True])
@simulated
async def test_a_client_that_closes_during_a_commit_leaves_its_locks_to_readers(node, caplog, fails):
    def refuse(job):
        raise pytikv.ClientClosed("closed")

    caplog.set_level("INFO", "pytikv")
    Background.of(node).start = refuse
    node.faults = [Fault("KvPrewrite", "fail")] if fails else []
    with contextlib.suppress(pytikv.ConnectionFailed):
        async with node.begin(one_pc=False) as txn:
            await txn.put(b"a", b"1")
    assert (txn.commit_ts is None) is fails
    assert caplog.messages == [f"the client is closed: readers resolve the locks of transaction {int(txn.start_ts)}"]
