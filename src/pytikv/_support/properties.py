"""A `cached_property` that is safe across forks."""

from __future__ import annotations

import contextlib
import functools
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING or sys.version_info >= (3, 12):
    from functools import cached_property as cached_property
else:

    def cached_property(function):
        """Like that of Python 3.12, which takes no lock. A forked child could inherit the lock from another thread."""
        made = functools.cached_property(function)
        made.lock = contextlib.nullcontext()
        return made
