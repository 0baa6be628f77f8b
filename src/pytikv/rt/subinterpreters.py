"""Refuses isolated subinterpreters, such as those of `concurrent.interpreters`.

They allow no daemon threads, which renew locks and run timers. So a client would fail in the middle of a transaction.
The subinterpreters of servers such as mod_wsgi are not isolated, and pass the check.
"""

import threading
from typing import Final

from pytikv.errors import ConfigError

UNSUPPORTED: Final = (
    "pytikv cannot run in an isolated subinterpreter, which allows no daemon threads: use threads or processes instead"
)


def require_daemon_threads() -> None:
    """Raise ConfigError in an isolated subinterpreter."""
    try:
        threading.Thread(name="pytikv-probe", daemon=True)
    except RuntimeError:
        raise ConfigError(UNSUPPORTED) from None
