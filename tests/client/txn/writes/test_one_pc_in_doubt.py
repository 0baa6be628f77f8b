"""The response to a prewrite that may have committed is lost. The retry is refused or finds other regions."""

from typing import Any

import pytest

from pytikv.errors import CommitUndetermined, Outcome, TransactionAborted, WriteConflict
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import Fault, Node, Store, error_of


def test_the_commit_timestamp_is_the_stores(store: Store) -> None:
    node, other = store.node(), store.node()
    node.faults = [Fault("KvPrewrite", "drop answer", 0), Fault("KvPrewrite", lambda: store.split(b"b"), 1)]

    async def run() -> None:
        txn = await node.begin()
        await txn.put(b"a", b"1")
        await txn.put(b"b", b"2")
        await txn.commit()
        assert txn.outcome is Outcome.APPLIED
        assert node.requests("KvPrewrite")[0].try_one_pc
        assert "KvCommit" not in node.names()
        before = await other.begin(start_ts=txn.commit_ts - 1)
        at = await other.begin(start_ts=int(txn.commit_ts))
        assert await before.get(b"a") is None
        assert await at.batch_get([b"a", b"b"]) == {b"a": b"1", b"b": b"2"}

    store.run(run(), node)


def test_a_lost_one_pc_request_is_completed_with_two_phases(store: Store) -> None:
    node, other = store.node(), store.node()
    node.faults = [Fault("KvPrewrite", "drop request", 0), Fault("KvPrewrite", lambda: store.split(b"b"), 1)]

    async def run() -> None:
        txn = await node.begin(async_commit=False)
        await txn.put(b"a", b"1")
        await txn.put(b"b", b"2")
        await txn.commit()
        assert node.names().count("KvCheckTxnStatus") == 1
        assert "KvCommit" in node.names()
        assert await other.read(b"a", b"b") == [b"1", b"2"]

    store.run(run(), node)


@pytest.mark.parametrize("lost", ["drop request", "drop answer"])
def test_a_commit_that_ends_in_doubt_is_undetermined(store: Store, lost: str) -> None:
    """All further responses are lost, and the first request may have committed."""
    node = store.node(timeout=2.0)
    node.faults = [
        Fault("KvPrewrite", lost, 0),
        Fault("KvPrewrite", lambda: store.split(b"b"), 1),
        Fault("KvPrewrite", "drop request"),
    ]

    async def run() -> None:
        txn = await node.begin(async_commit=False)
        await txn.put(b"a", b"1")
        await txn.put(b"b", b"2")
        error = await error_of(txn.commit())
        assert error.outcome is Outcome.UNDETERMINED
        assert txn.outcome is Outcome.UNDETERMINED

    store.run(run(), node)


# --- the repetition is refused ----------------------------------------------------------------------------------------

PROTOCOLS: dict[str, tuple[dict[str, Any], tuple[bytes, ...]]] = {
    "1PC": ({}, ()),
    "1PC, then two regions": ({}, ()),
    "async commit": ({"one_pc": False}, (b"b",)),
}


async def checked(node: Node, **options: Any) -> Any:
    """Return a transaction that writes `b` if `a` does not exist. It leaves no record at `a`."""
    txn = await node.begin(**options)
    await txn.insert(b"a", b"1")
    await txn.delete(b"a")
    await txn.put(b"b", b"mine")
    return txn


async def put(node: Node, key: bytes) -> None:
    async with node.begin() as txn:
        await txn.put(key, b"other")


@pytest.mark.parametrize("splits", [False, True], ids=["one region", "then two regions"])
def test_a_commit_is_found_though_its_repetition_conflicts(store: Store, splits: bool) -> None:
    node, other = store.node(), store.node()

    def interfere() -> str:
        other.rt.spawn(put(other, b"a"), name="other")
        return "drop answer"

    node.faults = [Fault("KvPrewrite", interfere, 0)]
    if splits:
        node.faults.append(Fault("KvPrewrite", lambda: store.split(b"b"), 1))

    async def run() -> None:
        txn = await checked(node)
        await txn.commit()
        assert txn.outcome is Outcome.APPLIED
        assert await other.read(b"a", b"b") == [b"other", b"mine"]
        at = await other.begin(start_ts=int(txn.commit_ts))
        before = await other.begin(start_ts=txn.commit_ts - 1)
        assert [await before.get(b"b"), await at.get(b"b")] == [None, b"mine"]

    store.run(run(), node)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
def test_a_refused_commit_cannot_be_applied_later(store: Store, protocol: str, pessimistic: bool) -> None:
    """The first request is delayed. The second one meets a lock, which is gone when the first one arrives."""
    options, borders = PROTOCOLS[protocol]
    store.split(*borders)
    node, other = store.node(), store.node()
    held: list[Any] = []

    async def hold() -> None:
        held.append(await other.begin(pessimistic=True))
        await held[0].lock_keys([b"b"])

    def interfere() -> str:
        other.rt.spawn(hold(), name="other")
        return "drop request"

    async def run() -> None:
        txn = await node.begin(pessimistic=pessimistic, **options)
        await txn.put(b"a", b"mine")
        await txn.put(b"b", b"mine")
        # The lock of b is lost, so another transaction can lock b.
        if pessimistic:
            request = kvrpcpb.PessimisticRollbackRequest(
                start_version=txn.start_ts, for_update_ts=(1 << 64) - 1, keys=[store.codec.encode_key(b"b")]
            )
            store.storage.execute("KVPessimisticRollback", request)
        node.faults = [Fault("KvPrewrite", interfere, 0, when=lambda request: request.mutations[-1].key[-1:] == b"b")]
        if protocol == "1PC, then two regions":
            node.faults.append(Fault("KvPrewrite", lambda: store.split(b"b"), 1))
        error = await error_of(txn.commit())
        assert isinstance(error, WriteConflict | TransactionAborted)
        assert error.outcome is txn.outcome is Outcome.NOT_APPLIED
        await other.do(held[0].rollback())
        late = [request for request in node.requests("KvPrewrite") if request.mutations[-1].key[-1:] == b"b"]
        store.storage.execute("KvPrewrite", late[0])
        await node.rt.sleep(30)
        assert await other.read(b"a", b"b") == [None, None]

    store.run(run(), node)


def test_a_refusal_without_a_response_from_the_primary_is_undetermined(store: Store) -> None:
    node, other = store.node(timeout=3), store.node()

    def interfere() -> str:
        other.rt.spawn(put(other, b"a"), name="other")
        return "drop answer"

    async def run() -> None:
        txn = await checked(node)
        node.faults = [Fault("KvPrewrite", interfere, 0), Fault("KvCheckTxnStatus", "drop request")]
        error = await error_of(txn.commit())
        assert isinstance(error, CommitUndetermined)
        assert isinstance(error.__cause__, WriteConflict)
        assert txn.outcome is Outcome.UNDETERMINED
        assert await other.read(b"b") == [b"mine"]

    store.run(run(), node)


@pytest.mark.parametrize("options", [{}, {"one_pc": False}], ids=["1PC", "async commit"])
def test_an_immediate_refusal_needs_no_further_request(store: Store, options: Any) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        txn = await node.begin(**options)
        await txn.put(b"a", b"mine")
        await other.do(put(other, b"a"))
        node.steps.clear()
        assert isinstance(await error_of(txn.commit()), WriteConflict)
        assert node.names() == ["timestamp", "KvPrewrite"]

    store.run(run(), node)
