"""A commit that sends its request at once behaves like one that starts with a `Committer`.

Each case runs twice in the same simulated world: with the first attempt, and with a backend that cannot make one.
"""

import itertools

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.txn.remote.backend import RemoteTxn
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.client.requests import first_attempts
from tests.client.requests.first_attempts import COMMON, SETTINGS, prepare
from tests.simulation.fleet import URL
from tests.support.scenes import play

__all__ = ["play"]


def refusal(**error):
    return kvrpcpb.PrewriteResponse(errors=[kvrpcpb.KeyError(**error)]).SerializeToString()


FAULTS = {
    **{name: fault for name, fault in first_attempts.FAULTS.items() if name != "no timestamp"},
    "conflict": lambda: refusal(conflict=kvrpcpb.WriteConflict(key=b"a", conflict_commit_ts=7)),
    "exists": lambda: refusal(already_exist=kvrpcpb.AlreadyExist(key=b"a")),
    "old lock": lambda: refusal(locked=kvrpcpb.LockInfo(key=b"a", primary_lock=b"a", lock_version=7)),
    "too late for 1PC": lambda: refusal(commit_ts_too_large=kvrpcpb.CommitTsTooLarge(commit_ts=7)),
}


async def observe(scene, setting, fault):
    """Return the requests of a commit, its error, outcome and duration, and the value that is stored afterwards."""
    options, block = SETTINGS[setting]
    seen, due = [], []

    async def interfere(rpc, proceed):
        met = due.pop() if due and rpc.name == "KvPrewrite" else None
        seen.append((rpc.name, rpc.address, round(rpc.deadline - scene.now, 2)))
        if isinstance(met, bytes):
            return met
        if isinstance(met, Exception):
            raise met
        if met is not None:
            await scene.rt.sleep(rpc.deadline - scene.now)
        return await proceed(rpc)

    db = await AsyncTransactionClient._open(scene.rt, URL, {"interceptors": (interfere,), **options})
    scene.clients.append(db)
    await db.put(b"a", b"old")
    await prepare(scene, db, setting, db.get)
    txn = await db.begin()
    await txn.put(b"a", b"new")
    due[:] = [FAULTS[fault]()]
    with block():
        limit = scene.now + (0.1 if fault == "cancelled" else 99)
        result, took_s = await scene.attempt(scene.rt.with_deadline(txn.commit(), limit))
    due.clear()
    scene.world.network.heal()
    # An unknown outcome is settled in the background.
    await scene.rt.sleep(0.1)
    stored = await db.get(b"a")
    return seen, type(result), getattr(result, "outcome", None), txn.outcome, round(took_s, 2), stored


def compare(play, monkeypatch, cases):
    at_once, general = [], []

    async def script(scene, found):
        for setting, fault in cases:
            found.append(await observe(scene, setting, fault))

    play(lambda scene: script(scene, at_once))
    monkeypatch.setattr(RemoteTxn, "fast_writes", None)
    play(lambda scene: script(scene, general))
    for case, one, other in zip(cases, at_once, general, strict=True):
        assert one == other, case


def test_every_fault(play, monkeypatch):
    compare(play, monkeypatch, [("plain", fault) for fault in FAULTS])


@pytest.mark.long
def test_every_setting(play, monkeypatch):
    compare(play, monkeypatch, list(itertools.product(SETTINGS, [*COMMON, "conflict"])))
