"""Waits for other threads that Ctrl-C interrupts. On Windows, it interrupts none of the waits of `threading`."""

import concurrent.futures
import math
from collections.abc import Callable, Collection
from typing import Any

from pytikv._support.signals import longest_block_s
from pytikv.rt.clock import monotonic


def wait(attempt: Callable[[float], bool], timeout_s: float = math.inf) -> bool:
    """Call a wait such as `Event.wait` until it returns True, and return False if `timeout_s` passes first."""
    deadline, step_s = monotonic() + timeout_s, longest_block_s()
    while timeout_s > step_s:
        if attempt(step_s):
            return True
        timeout_s = deadline - monotonic()
    return attempt(max(0.0, timeout_s))


def wait_for_all(futures: Collection[concurrent.futures.Future[Any]], timeout_s: float = math.inf) -> bool:
    """Wait until all futures are done, and return False if `timeout_s` passes first."""
    return wait(lambda step_s: not concurrent.futures.wait(futures, step_s).not_done, timeout_s)
