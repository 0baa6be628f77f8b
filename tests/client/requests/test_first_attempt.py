"""The first attempt of `RemoteView._send` behaves like that of the sender.

Each case runs twice in the same simulated world: on the fast path, and with the sender alone.
"""

import itertools

import pytest

from pytikv.client.requests.remote_view import RemoteView
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.client.requests.first_attempts import COMMON, FAULTS, SETTINGS, prepare
from tests.support.scenes import play

__all__ = ["play"]

CALLS = {"get": lambda kv: kv.get(b"a"), "put": lambda kv: kv.put(b"a", b"new")}


async def observe(scene, setting, fault):
    """Return the requests, the result, the duration and the state of the stores, for each call."""
    options, block = SETTINGS[setting]
    seen, due = [], []

    async def interfere(rpc, proceed):
        request = getattr(kvrpcpb, f"{rpc.name}Request").FromString(rpc.request)
        # Durations are rounded down to milliseconds, from differences of floats.
        request.context.max_execution_duration_ms = round(request.context.max_execution_duration_ms, -1)
        seen.append((rpc.address, round(rpc.deadline - scene.now, 4), request))
        met = due.pop() if due else None
        if isinstance(met, bytes):
            return met
        if isinstance(met, Exception):
            raise met
        if met is not None:
            await scene.rt.sleep(rpc.deadline - scene.now)
        return await proceed(rpc)

    for call in CALLS.values():
        kv = await scene.connect(interceptors=(interfere,), **options)
        await kv.put(b"a", b"old")
        await prepare(scene, kv, setting, kv.get)
        due[:] = [FAULTS[fault]()]
        with block():
            limit = scene.now + (0.1 if fault == "cancelled" else 99)
            result, took_s = await scene.attempt(scene.rt.with_deadline(call(kv), limit))
        due.clear()
        scene.world.network.heal()
        stores = [(store.failures, store.is_doubted) for store in kv._backend._cluster.stores.entries()]
        seen.append((repr(result), getattr(result, "outcome", None), round(took_s, 4), stores))
    return seen


def compare(play, monkeypatch, cases):
    fast, general = [], []

    async def script(scene, found):
        for setting, fault in cases:
            found.append(await observe(scene, setting, fault))

    async def send_with_care(view, rpc, key, body, read, *extra, **_):
        return read(await view._send_with_care(rpc, key, body, view._call(), *extra))

    play(lambda scene: script(scene, fast))
    monkeypatch.setattr(RemoteView, "_send", send_with_care)
    play(lambda scene: script(scene, general))
    for case, one, other in zip(cases, fast, general, strict=True):
        assert one == other, case


def test_every_fault(play, monkeypatch):
    compare(play, monkeypatch, [("plain", fault) for fault in FAULTS])


@pytest.mark.long
def test_every_setting(play, monkeypatch):
    compare(play, monkeypatch, list(itertools.product(SETTINGS, COMMON)))


@pytest.mark.long
def test_faults_in_every_setting(play, monkeypatch):
    """The fast path handles two faults itself. It hands all others to the sender, so the settings take turns there."""
    own = ["cancelled", "no free connection"]
    handed_over = [fault for fault in FAULTS if fault not in own + COMMON]
    compare(play, monkeypatch, [*itertools.product(SETTINGS, own), *zip(itertools.cycle(SETTINGS), handed_over)])
