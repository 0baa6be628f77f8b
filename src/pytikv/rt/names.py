"""Connects to a host by its name, within a deadline.

`getaddrinfo` blocks, for half a minute or longer if no name server responds. So the look-up runs in another thread, and
the call waits for the result until its deadline. Callers that need the same name at the same time share a look-up, so a
name never occupies more than one thread. Numeric addresses need none.

If the name servers fail or take longer than `_PATIENCE_S`, the last known addresses are used, so that a cluster can be
reached during their outage. Clients notice if another server is there by now.

All addresses of a name are tried in the resolver's order. Each gets an equal share of the remaining time, so that a
dead address does not use up the deadline.
"""

import socket
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.clock import monotonic
from pytikv.rt.forks import in_every_child
from pytikv.rt.shared import SharedFuture

Found = list[tuple[Any, ...]]
Lookup = SharedFuture[Found | OSError]
Wait = Callable[[Lookup, float], Coroutine[Any, Any, Found | OSError]]

_PATIENCE_S: Final = 1.0
_MAX_KNOWN: Final = 1024

_running: Final[dict[tuple[str, int], Lookup]] = {}
_known: Final[dict[tuple[str, int], Found]] = {}


async def connect_to_name[T](
    host: str, port: int, deadline: float, wait: Wait, connect: Callable[[int, Any, float], Coroutine[Any, Any, T]]
) -> T:
    """Return the result of `connect(family, address, deadline)` for the first address of `host` that connects.

    `wait` waits for a look-up in another thread. Raises OSError, or TimeoutError at `deadline`.
    """
    found = await _resolve(host, port, deadline, wait)
    failure: OSError | None = None
    for position, (family, _, _, _, address) in enumerate(found):
        now = monotonic()
        try:
            return await connect(family, address, now + (deadline - now) / (len(found) - position))
        except OSError as error:
            pass_interrupt()
            failure = error if failure is None or not isinstance(error, TimeoutError) else failure
    assert failure is not None, "getaddrinfo returns an address or raises"
    try:
        raise failure
    finally:
        # The error references this frame, so this name would form a reference cycle.
        del failure


async def _resolve(host: str, port: int, deadline: float, wait: Wait) -> Found:
    try:
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        pass  # a name
    known, now = _known.get((host, port)), monotonic()
    until = deadline if known is None else now + min(_PATIENCE_S, (deadline - now) / 2)
    try:
        found = await wait(_look_up(host, port), until)
    except TimeoutError:
        pass_interrupt()
        if known is None:
            raise
        return known
    if not isinstance(found, OSError):
        return found
    if known is not None and found.errno == socket.EAI_AGAIN:
        return known
    # Each caller needs its own exception object.
    raise type(found)(*found.args)


def _look_up(host: str, port: int) -> Lookup:
    """Return the running look-up of a name, or start a new look-up."""
    own: Lookup = SharedFuture()
    shared = _running.setdefault((host, port), own)
    if shared is own:
        work = threading.Thread(target=_ask, args=(host, port, own), name=f"resolve {host}", daemon=True)
        try:
            work.start()
        except RuntimeError:
            pass_interrupt()
            # No further thread can start.
            _ask(host, port, own)
    return shared


def _ask(host: str, port: int, lookup: Lookup) -> None:
    found: Found | OSError
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        if len(_known) >= _MAX_KNOWN:
            _known.clear()
        _known[host, port] = found
    except OSError as error:
        found = error
    except Exception as error:
        found = OSError(f"the name cannot be resolved: {error}")
    del _running[host, port]
    lookup.set_result(found)


# The threads of the running look-ups do not exist in a forked child.
in_every_child(_running.clear)
