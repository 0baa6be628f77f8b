"""Blocking clients in the child of a fork: they connect again at their first use.

Nothing of the parent's connection is used again. It is closed in the child (`client.lifetime`), with its runtime, so
all that the parent's client has handed out raises ClientClosed. The child opens a *successor* with the same target and
options, and the client and each of its views move there when they are used. In a grandchild, the successor gets a
successor, so a client that was not used for a generation follows the chain to its end.
"""

import threading
from contextvars import Context
from typing import Any, Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import end_of_call
from pytikv.client.base import AsyncBase
from pytikv.client.lifetime import CLOSED, EMBEDDED_FORKED, Closed, Connection, Forked
from pytikv.errors import ClientClosed, DeadlineExceeded
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.forks import notice_fork
from pytikv.rt.tracebacks import bare_copy
from pytikv.settings.client_config import ClientConfig

_REPORT_S: Final = 1.0


class Client(Protocol):
    """The attributes of `BlockingBase`."""

    _is_inherited: bool
    _last_core: Any
    _last_rt: CallerRuntime


def disconnect(client: Client) -> None:
    """Let a client connect again at its next use, unless it was closed. Call this in the child."""
    # The threads of those attempts do not exist here.
    _attempts.clear()
    # Its connection may have been left to the parent already, or not yet.
    if type(client._last_core._backend) is not Closed:
        client._is_inherited = True


def close_unused(client: Client) -> bool:
    """Close a client that has no connection in this process. Return False if it has one, which must be closed."""
    notice_fork()
    if not client._is_inherited:
        return False
    core = client._last_core
    latest = _latest(core._connection)
    if core.is_owner and latest.is_open:
        # One of its views has connected.
        _move(client, latest)
        return False
    if core.is_owner:
        latest.inheritance = None
    core._connection.end(core)
    return True


def _latest(connection: Connection) -> Connection:
    while connection.successor is not None:
        connection = connection.successor
    return connection


def connect_again(client: Client) -> None:
    """Give an inherited client a connection of this process. Raises like `connect`; the next use then tries again."""
    notice_fork()
    if not client._is_inherited:
        return
    core = client._last_core
    if isinstance(core._backend, Forked):
        latest = _latest(core._connection)
        _move(client, latest if latest.is_open else _successor(latest, core))
    elif not core._connection.is_open:
        raise ClientClosed(CLOSED)
    # Otherwise another thread has just connected the client.


def _successor(inherited: Connection, core: AsyncBase[Any]) -> Connection:
    """Return the successor of a connection. Waits for it as long as a call of `core` may take."""
    if (config := inherited.inheritance) is None:
        raise ClientClosed(CLOSED)
    if inherited.place.scheme == "embedded":
        raise ClientClosed(EMBEDDED_FORKED)
    own = _Attempt(inherited, type(core), config)
    attempt = _attempts.setdefault(inherited, own)
    if attempt is own:
        own.start()
    # An attempt that fails in the same time has the better error.
    more_s = _REPORT_S if core.config.timeout >= config.timeout else 0.0
    now = inherited.rt.now()
    if not attempt.is_over.wait(max(0.0, end_of_call(now, core.config, more_s) - now)):
        raise DeadlineExceeded(f"after a fork, the client has not finished reconnecting to {inherited.target}")
    if attempt.error is not None:
        # Each caller needs its own exception object.
        raise bare_copy(attempt.error) from attempt.error.__cause__
    assert inherited.successor is not None
    return inherited.successor


class _Attempt:
    """Opens a successor for all callers, in a thread of its own.

    In a caller's thread it would end at that caller's deadline, so a worker with short deadlines might never connect.
    """

    def __init__(self, inherited: Connection, kind: type[AsyncBase[Any]], config: ClientConfig) -> None:
        self._inherited = inherited
        self._kind = kind
        self._config = config
        self.is_over = threading.Event()
        self.error: BaseException | None = None

    def start(self) -> None:
        try:
            threading.Thread(target=Context().run, args=[self._run], name="pytikv-reconnect", daemon=True).start()
        except RuntimeError:
            pass_interrupt()
            # No further thread can start.
            self._run()

    def _run(self) -> None:
        inherited = self._inherited
        try:
            inherited.successor = inherited.successor or self._open()
            if inherited.inheritance is None:
                # The client was closed meanwhile.
                inherited.successor.abandon(CLOSED)
        except BaseException as error:
            self.error = error
        finally:
            _attempts.pop(inherited, None)
            self.is_over.set()

    def _open(self) -> Connection:
        place, rt = self._inherited.place, CallerRuntime()
        try:
            connection = rt.run(self._kind._open_place(rt, place, self._config))._connection
            connection.drop_runtime = rt.close
            return connection
        except BaseException:
            rt.close()
            raise


_attempts: Final[dict[Connection, _Attempt]] = {}
"""The running attempts, by the connection that they replace."""


def _move(client: Client, connection: Connection) -> None:
    """Let a client use an open connection, with the options that it had."""
    old, backend = client._last_core, connection.backend
    if backend is None:
        raise ClientClosed(CLOSED)
    view = backend if old.is_owner else backend.with_config(old.config)
    core = type(old)(connection, view, is_owner=old.is_owner)
    assert isinstance(connection.rt, CallerRuntime)
    # The order matters if another thread uses the client or forks meanwhile.
    client._last_rt = connection.rt
    client._last_core = core
    client._is_inherited = False
