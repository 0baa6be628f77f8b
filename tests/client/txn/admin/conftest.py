"""The fixtures that the tests in this folder use."""

import pytest

from tests.support.places import leave_locks, place

__all__ = ["leave_locks", "place"]


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client
