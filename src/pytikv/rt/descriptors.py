"""File descriptors that belong to this process alone.

Child processes do not inherit them. Children made by `os.fork`, as by multiprocessing, close them at once, so locks and
pipes end with this process and not with its last child.
"""

from __future__ import annotations

import os

from pytikv.rt.forks import in_every_child, notice_fork

_own: dict[int, None] = {}  # in the order in which a child closes them


def own(descriptor: int) -> int:
    """Close `descriptor` in all children from now on, and return the descriptor."""
    notice_fork()
    _own[descriptor] = None
    return descriptor


def close_own(descriptor: int) -> None:
    """Close a descriptor that was given to `own`. Does nothing in a child, where the descriptor is already closed."""
    if descriptor in _own:
        del _own[descriptor]
        os.close(descriptor)


def _close_all() -> None:
    for descriptor in list(_own):
        close_own(descriptor)


in_every_child(_close_all)
