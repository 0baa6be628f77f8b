"""The rule for calls with parallel parts: a store admits a call once.

When one part has had a slot at a store, the other parts wait for theirs until the call's deadline. Otherwise a large
call would be refused behind its own parts. Each store decides for itself, so a call still fails fast at a store that
others overload. A call that finds only what earlier calls have left to the background is admitted too.

Likewise, if one part is a probe of a half-open breaker, the other parts wait for the result of the probes. To refuse
them would cancel the probes, and the breaker would never close.
"""

from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any, Final

from pytikv._support.context_vars import reset_variable
from pytikv.errors import Overloaded
from pytikv.rt.interface import Runtime

_addresses: Final[ContextVar[set[str] | None]] = ContextVar("pytikv_admitted_at", default=None)
admitted_at: Final = _addresses.get
"""Return the addresses that have admitted the present call. None if the call has no parallel parts."""


class StillQueued(Overloaded):
    """An attempt has ended in a queue of the client. Nothing was sent, and its call queues again while it has time."""

    code = Overloaded.code


class Leftover:
    """The holder of a slot for a kind of request that may go on after its call has returned, such as a commit."""


class LockRequest:
    """The holder of a slot for a request that may wait for another transaction's lock, or that asks about its owner."""


class SideRequest(LockRequest):
    """Stands for a lock request or a heartbeat on a side channel, which takes no slot."""


class PrimaryPrewrite(SideRequest):
    """Stands for a prewrite on a side channel. It does not admit its call, so a full store still refuses the commit."""


async def gather_parts[T](rt: Runtime, *parts: Coroutine[Any, Any, T]) -> list[T]:
    """Like `rt.gather`, for the parts of one call."""
    if _addresses.get() is not None:
        return await rt.gather(*parts)
    token = _addresses.set(set())
    try:
        return await rt.gather(*parts)
    finally:
        reset_variable(token)
