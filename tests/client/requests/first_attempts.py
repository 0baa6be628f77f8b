"""The faults and settings in which the fast path is compared with the sender."""

import contextlib

import pytikv
from pytikv.client.connections.slots import NoFreeConnection
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.errors import ConnectionLost, MessageTooLarge, RpcError, Status
from tests.simulation.fleet import store_name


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
    "token": ({"token_without_tls": True}, lambda: pytikv.context(user_token="secret")),
    "service class": ({"sla": {"quick": 0.4}, "service_class": "quick"}, contextlib.nullcontext),
    "follower": ({"replica_read": "follower"}, contextlib.nullcontext),
    "hedged": ({"hedge_after_ms": 50}, contextlib.nullcontext),
    "forwarded": ({"forwarding": True}, contextlib.nullcontext),
    "doubted store": ({}, contextlib.nullcontext),
    "unreachable store": ({}, contextlib.nullcontext),
    "slow store": ({"replica_read": "prefer_leader"}, contextlib.nullcontext),
}


async def prepare(scene, kv, setting, read):
    """Bring the leader's store into the state that the setting names."""
    stores = kv._backend._cluster.stores
    if setting == "forwarded":
        scene.world.network.refuse(["client"], [store_name(1)])
        await read(b"a")
        assert stores.entry(1).forwarder
    elif setting == "doubted store":
        stores.entry(1).doubt()
    elif setting == "unreachable store":
        stores.mark_unreachable(1, scene.now)
    elif setting == "slow store":
        stores.mark_slow(1, scene.now, 60.0)
