"""What happens in the child of a fork, before any code of the program runs there.

The rule: whatever exists at the fork belongs to the parent. The child has only the thread that forked, and copies of
the parent's sockets and locks. An object that holds such state says with `in_child` how its copy gives that state up.
The actions run in the order of their objects, oldest first, after the unfinished imports were removed
(`rt.unfinished_imports`) and the locks were freed (`rt.locks`).

`client.inherited` connects blocking clients again.
"""

from __future__ import annotations

import contextlib
import os
import weakref
from collections.abc import Callable
from typing import Any, Final, TypeVar

from pytikv.rt import unfinished_imports

__all__ = ["FORKED", "depth", "in_child"]

T = TypeVar("T")

FORKED: Final = (
    "this process was forked, and what began before the fork belongs to the parent process: begin again in this process"
)
"""The message of ClientClosed for a transaction, scan, watch or other object of the parent."""

depth = 0
"""The number of forks that lead to this process. An object that has seen another number belongs to an ancestor."""

_Actions = dict[weakref.ref[Any], Callable[[Any], object]]
_first: Final[_Actions] = {}
_then: Final[_Actions] = {}


def in_child(owner: T, action: Callable[[T], object], *, first: bool = False) -> None:
    """Call `action(owner)` in the child of every fork, as long as `owner` exists.

    The action must not wait, send, or refer to `owner` itself. Actions with `first` run before all others.
    """
    actions = _first if first else _then
    # The callback is no Python function, in which the exception of a signal handler would be lost.
    actions[weakref.ref(owner, actions.pop)] = action


def _run_actions() -> None:
    global depth
    depth += 1
    unfinished_imports.remove()
    # If an action fails, the stack still runs the others.
    with contextlib.ExitStack() as stack:
        for reference, action in reversed([*_first.copy().items(), *_then.copy().items()]):
            if (owner := reference()) is not None:
                stack.callback(action, owner)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=unfinished_imports.wait, after_in_child=_run_actions)
