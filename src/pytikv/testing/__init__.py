"""Tools for tests: a development server, fault proxies, a simulated runtime, and histories with their checkers.

The pytest fixtures are in `pytest_plugin`. Modules are imported when a name of them is first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytikv._support.lazy import LazyNames

if TYPE_CHECKING:
    from pytikv.testing.history import History, Kind, Operation
    from pytikv.testing.isolation import Level, NotIsolated, TxnHistory, check_bank, check_isolation
    from pytikv.testing.leaks import LeakGuard
    from pytikv.testing.linearizability import NotLinearizable
    from pytikv.testing.linearizability import check as check_linearizability
    from pytikv.testing.proxy import FaultProxy
    from pytikv.testing.server import ServerProcess
    from pytikv.testing.sim import SimRuntime, World

__all__ = [
    "FaultProxy",
    "History",
    "Kind",
    "LeakGuard",
    "Level",
    "NotIsolated",
    "NotLinearizable",
    "Operation",
    "ServerProcess",
    "SimRuntime",
    "TxnHistory",
    "World",
    "check_bank",
    "check_isolation",
    "check_linearizability",
]

_LAZY = {
    "FaultProxy": "pytikv.testing.proxy",
    "History": "pytikv.testing.history",
    "Kind": "pytikv.testing.history",
    "LeakGuard": "pytikv.testing.leaks",
    "Level": "pytikv.testing.isolation",
    "NotIsolated": "pytikv.testing.isolation",
    "NotLinearizable": "pytikv.testing.linearizability",
    "Operation": "pytikv.testing.history",
    "ServerProcess": "pytikv.testing.server",
    "SimRuntime": "pytikv.testing.sim",
    "TxnHistory": "pytikv.testing.isolation",
    "World": "pytikv.testing.sim",
    "check_bank": "pytikv.testing.isolation",
    "check_isolation": "pytikv.testing.isolation",
    "check_linearizability": "pytikv.testing.linearizability:check",
}

# A type checker that saw `__getattr__` would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = LazyNames(globals(), _LAZY).get
