"""Checks the stores of a test at its end."""

from typing import Any

import pytest


@pytest.fixture(autouse=True)
def sound(stores_end_sound: Any) -> None:
    """Check after each test that locks, versions and values are consistent."""
