"""Functions of the application around every RPC to a store: `connect(..., interceptors=(first, second))`.

    async def audit(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        response = await proceed(rpc)
        log.info("%s at %s: %d bytes", rpc.name, rpc.address, len(response))
        return response

The first interceptor is the outermost. The innermost `proceed` sends the RPC, and connects if needed. Every attempt of
a call is a separate RPC. An interceptor may wait, change the request (`rpc.with_request`), return a response without
calling `proceed`, or raise. It may also call `proceed` more than once, at its own risk. An interceptor that is not an
`async def`, or does not return bytes, fails the call (WrongType).

Requests and responses are serialized messages of kvproto's kvrpcpb. RPCs to PD are not intercepted. An interceptor's
exception ends the call, except for connection errors, which are retried as usual. If a write was already sent, the
exception never claims that the write was not applied.

Source of the idea: client-go tikvrpc/interceptor/interceptor.go.
"""

from collections.abc import Callable, Coroutine
from typing import Any

_CONTEXT = 0x0A  # field 1 of every request to a store: its kvrpcpb.Context
_REGION_ID = 0x08  # field 1 of the context, which is written first


class RpcInfo:
    """One RPC to a store that is about to be sent. Immutable."""

    __slots__ = ("address", "deadline", "is_write", "name", "request")

    def __init__(self, name: str, address: str, *, is_write: bool, deadline: float, request: bytes) -> None:
        self.name = name
        """Name in kvproto's service, such as ``KvGet`` or ``RawPut``."""
        self.address = address
        """`host:port` of the store."""
        self.is_write = is_write
        """Whether the RPC may change data."""
        self.deadline = deadline
        """When the RPC must end, by the client's monotonic clock (`time.monotonic`)."""
        self.request = request
        """The serialized request with its context. May contain keys and values."""

    @property
    def region_id(self) -> int:
        """The region of the request, or 0 if the request is for the whole store."""
        return region_of(self.request)

    def with_request(self, request: bytes) -> RpcInfo:
        """Return the same RPC with another serialized request, for `proceed`."""
        return RpcInfo(self.name, self.address, is_write=self.is_write, deadline=self.deadline, request=request)

    def __repr__(self) -> str:
        return f"RpcInfo({self.name!r}, {self.address!r}, is_write={self.is_write}, {len(self.request)} bytes)"


Proceed = Callable[[RpcInfo], Coroutine[Any, Any, bytes]]
"""Sends an RPC and returns the serialized response."""

Interceptor = Callable[[RpcInfo, Proceed], Coroutine[Any, Any, bytes]]
"""An interceptor: `async def (rpc, proceed) -> bytes`."""


def region_of(request: bytes) -> int:
    """Return the region's id from a request's context, or 0.

    >>> region_of(bytes([0x0A, 0x03, 0x08, 0xAC, 0x02]))
    300
    """
    if not request or request[0] != _CONTEXT:
        return 0
    at = 1
    while at < len(request) and request[at] & 0x80:
        at += 1  # the context's length
    at += 1
    if at >= len(request) or request[at] != _REGION_ID:
        return 0
    value = shift = 0
    for byte in request[at + 1 : at + 11]:
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value
        shift += 7
    return 0
