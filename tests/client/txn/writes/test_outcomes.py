"""The reported outcome of a commit is correct after lost responses, errors, and a cancellation at any step."""

import asyncio
import contextlib
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT
from pytikv.client.txn.writes import cleanup
from pytikv.errors import CommitUndetermined, ConnectionFailed, KeyExists, Outcome, TikvError, WriteConflict
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import World
from tests.support.txn_world import Fault, Node, Store, error_of, simulated

KEYS = [b"a", b"z"]
OLD, NEW = [b"old"] * 2, [b"new"] * 2
TWO_PC = {"async_commit": False, "one_pc": False}
ASYNC = {"one_pc": False}
KINDS: dict[str, tuple[dict[str, Any], tuple[bytes, ...]]] = {
    "2PC": (TWO_PC, (b"m",)),
    "async commit": (ASYNC, (b"m",)),
    "1PC": ({}, ()),
    "pessimistic 2PC": ({"pessimistic": True, **TWO_PC}, (b"m",)),
    "pessimistic async commit": ({"pessimistic": True}, (b"m",)),
    "pessimistic 1PC": ({"pessimistic": True}, ()),
    "pipelined": ({"pipelined": True, "flush_keys": 1, "flush_bytes": 1}, (b"m",)),
}


async def write(txn: Any, value: bytes) -> None:
    async with txn:
        for key in KEYS:
            await txn.put(key, value)


class Case:
    """A writer with faults, and a reader that finds out the real outcome."""

    def __init__(self, store: Store, kind: str, *faults: Fault, **options: Any) -> None:
        chosen, borders = KINDS[kind]
        store.split(*borders)
        self.store = store
        self.node: Node = store.node(timeout=2.0)
        self.reader = store.node(timeout=30.0)
        self.faults = list(faults)
        self.txn = self.node.begin(**chosen, **options)
        self.error: TikvError | None = None
        self.seen: list[bytes | None] = []

    def run(self) -> Case:
        async def run() -> None:
            await write(self.node.begin(), b"old")
            await self.node.rt.sleep(1)
            self.node.steps.clear()
            self.node.faults = self.faults
            try:
                await write(self.txn, b"new")
            except TikvError as error:
                self.error = error
            await self.node.rt.sleep(0.5)
            self.seen = await self.reader.read(*KEYS)
            await self.node.rt.sleep(60)
            # Late requests change nothing.
            assert await self.reader.read(*KEYS) == self.seen
            assert self.seen in (OLD, NEW)

        self.store.run(run(), self.node)
        return self

    def is_undetermined(self) -> None:
        assert isinstance(self.error, CommitUndetermined), self.error
        assert self.error.outcome is self.txn.outcome is Outcome.UNDETERMINED
        assert not self.error.retryable
        assert self.error.__cause__ is not None
        assert self.txn.commit_ts is None
        # The client must not roll back.
        assert "KvBatchRollback" not in self.node.names()
        assert "KVPessimisticRollback" not in self.node.names()

    def is_not_applied(self) -> None:
        assert self.error is not None
        assert not isinstance(self.error, CommitUndetermined)
        assert self.error.outcome is self.txn.outcome is Outcome.NOT_APPLIED
        assert self.seen == OLD

    def is_applied(self) -> None:
        assert self.error is None
        assert self.txn.outcome is Outcome.APPLIED
        assert self.txn.commit_ts is not None
        assert self.seen == NEW


@pytest.mark.parametrize("kind", ["2PC", "pessimistic 2PC", "pipelined"])
@pytest.mark.parametrize(("what", "truth"), [("drop answer", NEW), ("drop request", OLD)])
def test_the_response_to_the_commit_of_the_primary_is_lost(store: Store, kind: str, what: str, truth: Any) -> None:
    case = Case(store, kind, Fault("KvCommit", what)).run()
    case.is_undetermined()
    assert case.seen == truth


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        *((kind, "KvFlush" if kind == "pipelined" else "KvPrewrite") for kind in KINDS),
        *((kind, "KvCommit") for kind in KINDS if "1PC" not in kind),
        *((kind, "KvPessimisticLock") for kind in KINDS if "pessimistic" in kind),
        ("2PC", "timestamp"),
    ],
)
@pytest.mark.parametrize("what", ["drop answer", "drop request"])
def test_a_response_that_was_lost_once_is_asked_for_again(store: Store, kind: str, name: str, what: str) -> None:
    Case(store, kind, Fault(name, what, 0)).run().is_applied()


@pytest.mark.parametrize("kind", ["2PC", "pessimistic 2PC"])
@pytest.mark.parametrize("what", ["drop answer", "drop request"])
def test_responses_to_prewrites_of_two_phases_are_lost(store: Store, kind: str, what: str) -> None:
    """Nothing is committed before the primary."""
    case = Case(store, kind, Fault("KvPrewrite", what)).run()
    case.is_not_applied()
    assert case.error is not None
    assert case.error.retryable
    assert case.node.names().count("KvBatchRollback") == 2


@pytest.mark.parametrize("kind", ["async commit", "1PC", "pessimistic async commit", "pessimistic 1PC"])
@pytest.mark.parametrize(("what", "truth"), [("drop answer", NEW), ("drop request", OLD)])
def test_responses_to_the_prewrites_that_commit_are_lost(store: Store, kind: str, what: str, truth: Any) -> None:
    case = Case(store, kind, Fault("KvPrewrite", what)).run()
    case.is_undetermined()
    assert case.seen == truth


@pytest.mark.parametrize("kind", list(KINDS))
@pytest.mark.parametrize("what", ["drop answer", "drop request"])
def test_an_undetermined_commit_leaves_no_locks(store: Store, kind: str, what: str) -> None:
    """The transaction is resolved as soon as the store responds again. Nobody has to wait until its locks expire."""
    _, borders = KINDS[kind]
    store.split(*borders)
    node, other = store.node(timeout=2.0), store.node()
    commits = "KvCommit" if "2PC" in kind or kind == "pipelined" else "KvPrewrite"

    async def run() -> None:
        txn = await node.begin(**KINDS[kind][0])
        for key in KEYS:
            await txn.put(key, b"new")
        # The store seems unreachable.
        node.faults = [Fault(name, what) for name in (commits, "KvCheckTxnStatus")]
        assert isinstance(await error_of(txn.commit()), CommitUndetermined)
        await node.rt.sleep(3)
        node.faults = []
        await node.rt.sleep(3)
        assert store.locks() == 0
        assert await other.read(*KEYS) == (NEW if what == "drop answer" else [None, None])

    store.run(run(), node)


def test_one_of_the_prewrites_of_an_async_commit_never_left(store: Store) -> None:
    """If one batch was never sent, the transaction cannot be committed, so the other response does not matter."""
    fails = Fault("KvPrewrite", "fail", when=lambda request: request.mutations[0].key.endswith(b"z"))
    case = Case(store, "async commit", fails, Fault("KvPrewrite", "drop answer")).run()
    case.is_not_applied()
    assert isinstance(case.error, ConnectionFailed)


def test_a_refusal_counts_more_than_a_lost_response(store: Store) -> None:
    """One key was written by another transaction. This decides the outcome, although the other response is lost."""
    case = Case(store, "async commit")
    other = store.node()

    def interfere() -> None:
        async def run() -> None:
            async with other.begin() as txn:
                await txn.put(b"z", b"other")

        other.rt.spawn(run(), name="other")

    case.faults = [
        Fault("timestamp", interfere, 1),
        Fault("KvPrewrite", "drop answer", when=lambda request: request.mutations[0].key.endswith(b"a")),
        *(Fault("KvPrewrite", "drop request", n) for n in (0, 1)),  # a first attempt for z
    ]

    async def run() -> None:
        await write(case.node.begin(), b"old")
        await case.node.rt.sleep(1)
        case.node.steps.clear()
        case.node.faults = case.faults
        error = await error_of(write(case.txn, b"new"))
        assert isinstance(error, WriteConflict)
        assert case.txn.outcome is Outcome.NOT_APPLIED
        assert await case.reader.read(*KEYS) == [b"old", b"other"]

    store.run(run(), case.node)


@pytest.mark.parametrize("kind", list(KINDS))
def test_the_oracle_is_lost_before_the_commit(store: Store, kind: str) -> None:
    case = Case(store, kind, Fault("timestamp", "fail", 1))
    case.run().is_not_applied()
    assert case.node.names().count("timestamp") == 2


@pytest.mark.parametrize("kind", ["2PC", "async commit", "pessimistic 2PC", "pipelined"])
def test_failures_after_the_commit_point_are_not_raised(store: Store, kind: str) -> None:
    behind = Fault("KvCommit", "fail", when=lambda request: kind == "async commit" or request.keys[0].endswith(b"z"))
    Case(store, kind, behind, Fault("KvResolveLock", "fail")).run().is_applied()


def test_locks_that_outlived_their_time_are_taken_by_others(store: Store) -> None:
    """After the prewrite, the commit is delayed beyond the TTL, and another transaction rolls this one back."""
    case = Case(store, "2PC")
    case.node.config = case.node.config.replace(timeout=30)
    other = store.node(timeout=30)

    async def lock() -> None:
        txn = await other.begin(pessimistic=True)
        await txn.lock_keys([KEYS[0]])
        await txn.rollback()

    def begin() -> str:
        other.rt.spawn(lock(), name="other")
        return "drop request"

    case.faults = [Fault("KvCommit", begin, 0), *(Fault("KvCommit", "drop request", n) for n in range(1, 9))]
    case.run().is_not_applied()
    assert case.error is not None
    assert case.error.code == "TransactionAborted"
    assert case.error.retryable


@pytest.mark.parametrize("borders", [(), (b"m",)], ids=["one region", "two regions"])
def test_an_insert_that_was_deleted_again_is_refused_for_good(store: Store, borders: tuple[bytes, ...]) -> None:
    """A failed check leaves no record. Readers must not take the remaining locks for a complete transaction."""
    store.split(*borders)
    node, reader = store.node(), store.node(timeout=30.0)

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"z", b"there")
        # The locks stay, as if the client had crashed.
        node.faults = [Fault("KvBatchRollback", "fail"), Fault("KvResolveLock", "fail")]
        txn = await node.begin()
        await txn.put(b"a", b"mine")
        await txn.insert(b"z", b"1")
        await txn.delete(b"z")
        assert isinstance(await error_of(txn.commit()), KeyExists)
        assert txn.outcome is Outcome.NOT_APPLIED
        await reader.rt.sleep(5)
        assert await reader.read(b"a", b"z") == [None, b"there"]

    store.run(run(), node)


# --- cancellation -----------------------------------------------------------------------------------------------------


def steps_of(kind: str) -> list[tuple[str, int]]:
    with World(1) as world:
        case = Case(Store(world), kind).run()
        names = [name for name in case.node.names() if name not in ("KvGet", "KvBatchGet")]
    return [(name, names[:at].count(name)) for at, name in enumerate(names)]


CANCELLATIONS = [
    pytest.param(kind, step, served, id=f"{kind}, {'after' if served else 'before'} {step[0]} {step[1]}")
    for kind in KINDS
    for step in steps_of(kind)
    # A timestamp changes nothing in the store.
    for served in ((False,) if step[0] == "timestamp" else (False, True))
]


@pytest.mark.parametrize(("kind", "step", "served"), CANCELLATIONS)
def test_a_cancelled_commit_keeps_its_outcome(store: Store, kind: str, step: tuple[str, int], served: bool) -> None:
    case = Case(store, kind)
    node, txn = case.node, case.txn
    tasks: list[Any] = []
    ends: list[str] = []

    async def commit() -> None:
        try:
            await write(txn, b"new")
        except BaseException as error:
            ends.append("cancelled" if isinstance(error, node.rt.Cancelled) else repr(error))
            raise
        ends.append("done")

    def cancel() -> None:
        tasks[0].cancel()

    async def run() -> None:
        await write(node.begin(), b"old")
        await node.rt.sleep(1)
        node.steps.clear()
        node.faults = [Fault(step[0], ("after", cancel) if served else cancel, step[1])]
        tasks.append(node.rt.spawn(commit(), name="commit"))
        await node.rt.sleep(0.5)
        node.faults = []
        await Background.of(node).drain(node.rt.now() + 60)
        seen = await case.reader.read(*KEYS)
        assert seen in (OLD, NEW)
        # The cancellation is not replaced by another error.
        assert ends in (["cancelled"], ["done"])
        if txn.outcome is Outcome.APPLIED:
            assert seen == NEW
            assert txn.commit_ts is not None
        elif txn.outcome is Outcome.NOT_APPLIED:
            assert seen == OLD
            assert ends == ["cancelled"]
        if ends == ["done"]:
            assert txn.outcome is Outcome.APPLIED
        await node.rt.sleep(60)
        assert await case.reader.read(*KEYS) == seen

    store.run(run(), node)


def test_cancellations_cover_what_can_be_in_doubt() -> None:
    assert len(CANCELLATIONS) > 60


def test_an_interrupt_during_a_commit_is_raised(store: Store) -> None:
    case = Case(store, "2PC")

    class Interrupt(BaseException):
        """Used instead of KeyboardInterrupt, which would stop the test run."""

    def interrupt(_: int) -> bool:
        raise Interrupt

    async def run() -> None:
        txn = case.node.begin(commit_ts_check=interrupt, **TWO_PC)
        with pytest.raises(Interrupt):
            await write(txn, b"new")
        assert txn.outcome is Outcome.NOT_APPLIED
        await Background.of(case.node).drain(case.node.rt.now() + 5)
        assert store.locks() == 0

    store.run(run(), case.node)


def test_asyncio_is_not_needed_for_any_of_this() -> None:
    """These tests use the simulated runtime. On asyncio, a cancellation is asyncio's CancelledError."""
    from pytikv.rt.aio import AioRuntime

    assert AioRuntime.Cancelled is asyncio.CancelledError


@simulated
async def test_a_store_that_refuses_the_commit_timestamp_of_a_prewrite_gets_two_phases(node):
    node.respond("KvPrewrite", kvrpcpb.PrewriteResponse(errors=[{"commit_ts_too_large": {}}]))
    async with node.begin() as txn:
        await txn.put(b"a", b"1")
    assert [(one.try_one_pc, one.use_async_commit) for one in node.requests("KvPrewrite")] == [(1, 1), (0, 0)]
    assert node.requests("KvCommit")[0].commit_version == txn.commit_ts


@pytest.mark.parametrize(
    ("refusal", "outcome"), [({"txn_lock_not_found": {}}, Outcome.NOT_APPLIED), ({"abort": "x"}, Outcome.UNDETERMINED)]
)
@simulated
async def test_only_some_refusals_prove_that_the_primary_is_not_committed(node, refusal, outcome):
    node.respond("KvCommit", kvrpcpb.CommitResponse(error=refusal))
    node.faults = [Fault("KvCheckTxnStatus", "fail", 0)]
    txn = await node.begin(one_pc=False, async_commit=False)
    await txn.batch_put({b"a": b"1", b"b": b"1"})
    assert (await error_of(txn.commit())).outcome is txn.outcome is outcome
    await node.rt.sleep(1)
    assert node.store.locks() == 0


@pytest.mark.parametrize("is_committed", [False, True])
@simulated
async def test_a_region_that_cannot_be_found_fails_a_commit_only_before_its_commit_point(node, is_committed):
    async def fail_once(*arguments):
        del node.group
        raise pytikv.ConnectionFailed("PD is down")

    def lose_pd():
        node.group = fail_once
        return None if is_committed else "stale"

    # After the first attempt has met a changed region, the regions must be looked up again for the commit.
    node.faults = [Fault("KvPrewrite", "stale", 0), Fault("KvPrewrite", lose_pd, 1)]
    txn = await node.begin(one_pc=False)
    await txn.batch_put({b"a": b"1", b"b": b"1"})
    with contextlib.nullcontext() if is_committed else pytest.raises(pytikv.ConnectionFailed):
        await txn.commit()
    await node.rt.sleep(1)
    assert node.store.locks() == 0
    assert "KvCheckTxnStatus" not in node.names()
    assert await node.read(b"a", b"b") == [b"1" if is_committed else None] * 2


@pytest.mark.parametrize(
    ("name", "response", "clean_up"),
    [
        ("KvBatchRollback", kvrpcpb.BatchRollbackResponse(error={"abort": "no"}), cleanup.roll_back_keys),
        ("KVPessimisticRollback", kvrpcpb.PessimisticRollbackResponse(errors=[{"abort": "no"}]), cleanup.release_locks),
        (
            "KvResolveLock",
            kvrpcpb.ResolveLockResponse(error={"abort": "no"}),
            lambda node, keys, ts, context: cleanup.resolve_range(node, keys[0], keys[1], ts, 0, context),
        ),
    ],
    ids=["rollback", "release", "range"],
)
@simulated
async def test_a_clean_up_raises_a_refusal_after_it_has_served_the_other_regions(node, name, response, clean_up):
    node.store.split(b"b")
    node.known = list(node.store.places)
    node.respond(name, response)
    node.faults = [Fault(name, "drop request", 1)]
    keys = [node.codec.encode_key(key) for key in (b"a", b"c")]
    with pytest.raises(pytikv.ServerError, match=r"^no$"):
        await clean_up(node, keys, node.store.now_ts(), DEFAULT_CONTEXT)
    assert node.names() == [name] * 3
