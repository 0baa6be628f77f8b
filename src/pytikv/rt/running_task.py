"""Finds the running asyncio task without importing asyncio, which a blocking program should not have to load."""

import sys
from typing import Any


def running_task() -> Any:
    """Return the current asyncio task, or None if there is none."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None:
        return None
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
