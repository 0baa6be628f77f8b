"""Readers wait about 3 s for a commit whose client has died, and do not end one that is alive. Times are virtual."""

import pytest

from pytikv.client.txn.locks import decisions
from pytikv.client.txn.writes import committer
from pytikv.client.txn.writes.plan import BASE_TTL_BYTES, UNKNOWN_TXN_SIZE
from tests.support.txn_world import Fault

BOTH = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
SHAPES = {
    "no check": (0, 1),
    "small check": (2, 1),
    "large check": (1100, 1),
    "large writes": (2, 4 * BASE_TTL_BYTES),
    "large writes and no check": (0, 4 * BASE_TTL_BYTES),
}


async def write(node, reads, size, pause_s=0.0, **options):
    async with node.begin(**{"isolation": "serializable", **options}) as txn:
        await txn.batch_get([b"read %d" % number for number in range(reads)])
        await txn.put(b"a", b"1")
        await txn.put(b"z", b"1" * size)
        await node.rt.sleep(pause_s)


def has_key(key):
    return lambda request: request.mutations[0].key.endswith(key)


def kill_at(moment):
    """Return the faults that kill a client at this moment of its commit."""
    if moment == "before the commit":
        return [Fault("KvCommit", "die before")]
    missing = b"a" if moment == "without the primary" else b"z"
    return [Fault("KvPrewrite", "die before", nth=2), Fault("KvPrewrite", "drop request", when=has_key(missing))]


async def wait_after_kill(store, dying, reader, work):
    """Return how long a read waits after the kill, and whether it finds the writes."""
    dying.rt.spawn(work, name="commit")
    while not dying.requests("KvPrewrite"):
        await reader.rt.sleep(0.05)
    await reader.rt.sleep(0.2)
    assert store.locks()
    began = reader.rt.now()
    first, second = await reader.read(b"a", b"z")
    assert (first is None) == (second is None)
    return reader.rt.now() - began, first is not None


@BOTH
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("moment", ["without the primary", "without a secondary", "before the commit"])
def test_a_reader_waits_less_than_4_s_for_a_killed_commit(store, pessimistic, shape, moment):
    store.split(b"m")
    dying, reader = store.node(), store.node(timeout=30)
    dying.faults += kill_at(moment)
    work = write(dying, *SHAPES[shape], pessimistic=pessimistic)
    waited_s, is_written = store.run(wait_after_kill(store, dying, reader, work), reader)
    assert waited_s < 3.1
    # Only an async commit is committed by its locks.
    assert is_written == (moment == "before the commit" and shape.endswith("no check"))


@pytest.mark.parametrize("pause_s", [0, 9, 11])
@pytest.mark.parametrize(("isolation", "reads"), [("SI", 0), ("serializable", 2)])
def test_the_3_s_count_from_the_commit_of_a_pessimistic_transaction(store, isolation, reads, pause_s):
    store.split(b"m")
    dying, reader = store.node(), store.node(timeout=30)
    dying.faults += kill_at("without the primary")
    work = write(dying, reads, 1, pause_s, pessimistic=True, isolation=isolation)
    waited_s, _ = store.run(wait_after_kill(store, dying, reader, work), reader)
    assert waited_s < 3.1
    assert isolation == "SI" or waited_s > 2.5


@pytest.mark.parametrize("how", ["lock_ttl_ms", "another client"])
def test_locks_without_the_promise_keep_their_ttl(store, monkeypatch, how):
    options = {"lock_ttl_ms": 20_000} if how == "lock_ttl_ms" else {}
    if how == "another client":
        monkeypatch.setattr(committer, "needs_quick_beat", lambda terms, options: False)
    dying, reader = store.node(), store.node(timeout=30)
    dying.faults += kill_at("before the commit")
    work = write(dying, 2, 1, pessimistic=True, **options)
    waited_s, _ = store.run(wait_after_kill(store, dying, reader, work), reader)
    assert waited_s > 19


@pytest.mark.parametrize(
    ("pessimistic", "shape"), [(False, "large check"), (False, "large writes"), (True, "small check")]
)
@pytest.mark.parametrize("dies", [False, True])
def test_a_slow_check_lives_as_long_as_its_client(store, pessimistic, shape, dies):
    node, reader = store.node(timeout=60), store.node(timeout=60)
    node.faults.append(Fault("KvBatchGet", "drop request", when=lambda _: store.locks() and store.world.now < 14))

    async def run():
        node.rt.spawn(write(node, *SHAPES[shape], pause_s=2, pessimistic=pessimistic), name="commit")
        if dies:
            reader.rt.call_at(reader.rt.now() + 10, lambda: store.world.crash(node.name))
        await reader.rt.sleep(2.1)
        await reader.read(b"a")
        assert 12 < store.world.now < (13.1 if dies else 20)
        assert await reader.read(b"a") == [None if dies else b"1"]

    store.run(run(), reader)


@pytest.mark.parametrize("size", [0, 1, 511, 512, 1 << 40, UNKNOWN_TXN_SIZE])
def test_the_mark_keeps_the_number_of_keys(size):
    marked = decisions.with_mark(size)
    assert (decisions.has_mark(size), decisions.has_mark(marked)) == (False, True)
    assert decisions.without_mark(size) == size
    assert min(decisions.without_mark(marked), 1 << 40) == min(size, 1 << 40)
    assert marked < 1 << 64
