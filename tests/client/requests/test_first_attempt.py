"""The first attempt of `RemoteView._send` behaves like that of the sender.

Each case runs twice in the same simulated world: on the fast path, and with the sender alone.
"""

from __future__ import annotations

import contextlib
import itertools

import pytest

import pytikv
from pytikv.client.connections.slots import NoFreeConnection
from pytikv.client.requests.remote_view import RemoteView
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.tools.simulation.fleet import store_name
from pytikv.wire.errors import ConnectionLost, MessageTooLarge, RpcError, Status
from tests.support.scenes import play

__all__ = ["play"]


def region_error(name):
    response = kvrpcpb.GetResponse()
    getattr(response.region_error, name).SetInParent()
    return response.SerializeToString()


FAULTS = {
    "none": lambda: None,
    "silence": lambda: "silence",
    "cancelled": lambda: "cancelled",
    "no timestamp": lambda: kvrpcpb.RawPutResponse(error="Fail to get ts").SerializeToString(),
    "garbage": lambda: b"\x12\xff",
    "connection lost": lambda: ConnectionLost("lost"),
    "not sent": lambda: ConnectionLost("closed", not_processed=True),
    "refused": lambda: pytikv.ConnectionFailed("refused"),
    "no free connection": lambda: NoFreeConnection("all are in use"),
    "too large": lambda: MessageTooLarge(Status.RESOURCE_EXHAUSTED, "too large"),
    **{status.name: lambda status=status: RpcError(status, "failed") for status in Status if status},
    **{
        field.name: lambda name=field.name: region_error(name)
        for field in errorpb.Error.DESCRIPTOR.fields
        if field.message_type
    },
}
COMMON = ["none", "silence", "connection lost"]
SETTINGS = {
    "plain": ({}, contextlib.nullcontext),
    "once": ({"retry_lost_writes": False, "timeout": 0.5}, contextlib.nullcontext),
    "one attempt": ({"timeout": 0.5, "rpc_timeout": 0.5}, contextlib.nullcontext),
    "deadline": ({}, lambda: pytikv.deadline(0.3)),
    "no time": ({}, lambda: pytikv.deadline(0)),
    "context": ({"priority": "low"}, lambda: pytikv.context(tenant_id="a", priority="high", trace_id="1" * 32)),
    "token": ({}, lambda: pytikv.context(user_token="secret")),
    "service class": ({"sla": {"quick": 0.4}, "service_class": "quick"}, contextlib.nullcontext),
    "follower": ({"replica_read": "follower"}, contextlib.nullcontext),
    "hedged": ({"hedge_after_ms": 50}, contextlib.nullcontext),
    "forwarded": ({"forwarding": True}, contextlib.nullcontext),
    "doubted store": ({}, contextlib.nullcontext),
    "unreachable store": ({}, contextlib.nullcontext),
    "slow store": ({"replica_read": "prefer_leader"}, contextlib.nullcontext),
}
CALLS = {"get": lambda kv: kv.get(b"a"), "put": lambda kv: kv.put(b"a", b"new")}


async def prepare(scene, kv, setting):
    """Bring the leader's store into the state that the setting names."""
    stores = kv._backend._cluster.stores
    if setting == "forwarded":
        scene.world.network.refuse(["client"], [store_name(1)])
        await kv.get(b"a")
        assert stores.entry(1).forwarder
    elif setting == "doubted store":
        stores.entry(1).doubt()
    elif setting == "unreachable store":
        stores.mark_unreachable(1, scene.now)
    elif setting == "slow store":
        stores.mark_slow(1, scene.now, 60.0)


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
        await prepare(scene, kv, setting)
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

    async def send_with_care(view, rpc, key, body, read, *extra, at_leader=True):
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
