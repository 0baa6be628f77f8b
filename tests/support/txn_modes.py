"""Runs a test with each mode of transactions."""

import pytest

MODES = {
    "optimistic": {},
    "pessimistic": {"pessimistic": True},
    "read committed": {"isolation": "RC"},
    "pessimistic read committed": {"pessimistic": True, "isolation": "RC"},
    "serializable": {"isolation": "serializable"},
    "pessimistic serializable": {"pessimistic": True, "isolation": "serializable"},
}
every_mode = pytest.mark.parametrize("options", MODES.values(), ids=MODES)
