"""The module `datetime` with its real classes, also while freezegun has replaced them with subclasses.

Tables tell types apart by their classes, so they import `datetime` from here. Its `now` does not follow a freeze.
"""

from __future__ import annotations

import datetime
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

__all__ = ["datetime", "unfrozen"]


def unfrozen(hint: Any) -> Any:
    """Return the class for which one of freezegun stands, and anything else as it is."""
    if isinstance(hint, type) and hint.__module__ == "freezegun.api":
        return hint.__bases__[0]
    return hint


if not TYPE_CHECKING:
    # freezegun replaces the classes in the variables of all modules, but does not look inside other objects.
    datetime = SimpleNamespace(**{name: unfrozen(getattr(datetime, name)) for name in datetime.__all__})
