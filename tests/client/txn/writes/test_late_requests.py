"""A request that seemed lost arrives after other transactions have changed the keys. The outcome stays correct."""

import contextlib
import itertools
from typing import Any

import pytest

from pytikv.errors import Outcome, TikvError
from pytikv.testing.sim import World
from tests.support.txn_world import Fault, Node, Store

TWO_PC = {"async_commit": False, "one_pc": False}
KINDS: dict[str, tuple[dict[str, Any], tuple[bytes, ...]]] = {
    "2PC": (TWO_PC, (b"m",)),
    "async commit": ({"one_pc": False}, (b"m",)),
    "1PC": ({}, ()),
    "pessimistic 2PC": ({"pessimistic": True, **TWO_PC}, (b"m",)),
    "pessimistic async commit": ({"pessimistic": True, "one_pc": False}, (b"m",)),
    "pessimistic 1PC": ({"pessimistic": True}, ()),
    "fair 2PC": ({"pessimistic": True, "fair_locking": True, **TWO_PC}, (b"m",)),
    "fair 1PC": ({"pessimistic": True, "fair_locking": True}, ()),
    "pipelined": ({"pipelined": True, "flush_keys": 1, "flush_bytes": 1}, (b"m",)),
}
OWN = [b"b", b"y"]
"""Keys that only the tested transaction writes. It also writes `a` and `z`, like the others."""


async def put(node: Node, key: bytes) -> None:
    async with node.begin() as txn:
        await txn.put(key, b"other")


async def delete(node: Node, key: bytes) -> None:
    async with node.begin() as txn:
        await txn.delete(key)


async def hold(node: Node, key: bytes) -> None:
    txn = await node.begin(pessimistic=True)
    await txn.lock_keys([key])
    await node.rt.sleep(0.3)
    await txn.rollback()


async def split(node: Node, key: bytes) -> None:
    node.store.split(key)


async def nothing(node: Node, key: bytes) -> None:
    pass


DEEDS = [
    *((deed, b"a", 1.0) for deed in (put, hold, nothing)),
    *((deed, b"z", 0.05) for deed in (delete, hold, split)),
]


async def change(txn: Any) -> None:
    """Make one write of each kind."""
    await txn.put(b"a", b"mine")
    for key in OWN:
        await txn.put(key, b"mine")
    await txn.insert(b"x", b"1")
    await txn.delete(b"x")
    await txn.delete(b"z")


def play(kind: str, name: str, deed: Any, key: bytes, late_s: float) -> str:
    """Run one case. Return the name of the reported outcome."""
    with World(1) as world:
        options, borders = KINDS[kind]
        store = Store(world)
        store.split(*borders)
        node, other = store.node(timeout=3.0), store.node(timeout=30.0)

        def interfere() -> float:
            other.rt.spawn(deed(other, key), name="other")
            return late_s

        async def run() -> str:
            await put(node, b"a")
            await put(node, b"z")
            node.faults = [Fault(name, interfere, node.names().count(name))]
            txn = node.begin(**options)
            with contextlib.suppress(TikvError):
                async with txn:
                    await change(txn)
            seen = await other.read(*OWN)
            assert seen in ([b"mine"] * 2, [None] * 2), "torn"
            if txn.outcome is not Outcome.UNDETERMINED:
                assert (seen == [b"mine"] * 2) is (txn.outcome is Outcome.APPLIED), f"{txn.outcome}, and {seen}"
            await node.rt.sleep(90)
            assert await other.read(*OWN) == seen, f"{txn.outcome}, but the data changed later"
            return txn.outcome.name

        return str(store.run(run(), node))


@pytest.mark.parametrize("kind", list(KINDS))
def test_outcomes_stay_true(kind: str) -> None:
    names = ["KvFlush", "KvCommit"] if kind == "pipelined" else ["KvPrewrite", "KvCommit"]
    if kind.endswith("1PC"):
        names.remove("KvCommit")
    # How a transaction locks does not depend on how it will commit.
    if kind in ("pessimistic 2PC", "fair 1PC"):
        names.append("KvPessimisticLock")
    wrong, ends = [], set()
    for name, (deed, key, late_s) in itertools.product(names, DEEDS):
        try:
            ends.add(play(kind, name, deed, key, late_s))
        except AssertionError as error:
            wrong.append(f"{name}, {deed.__name__} {key!r}, late by {late_s} s: {error}".splitlines()[0])
    assert not wrong, "\n".join(wrong)
    assert "APPLIED" in ends
