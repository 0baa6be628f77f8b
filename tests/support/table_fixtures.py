"""Runs the same tests of tables with the blocking and the asyncio client, embedded and over the network."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.model_drivers import DRIVERS
from tests.support.places import NewPlace, Place

every_driver = pytest.mark.parametrize("driver", DRIVERS, indirect=True)


@pytest.fixture(params=DRIVERS)
def driver(request: pytest.FixtureRequest, new_place: NewPlace) -> Iterator[Any]:
    """A client of an empty embedded store."""
    made = DRIVERS[request.param](new_place().url)
    yield made
    made.close()


@pytest.fixture(params=["1", "2"])
def server(request: pytest.FixtureRequest, new_place: NewPlace) -> Place:
    """An empty store on a server."""
    return new_place(f"served v{request.param}", stores=3 if request.param == "2" else 1)


@pytest.fixture(params=DRIVERS)
def remote_driver(request: pytest.FixtureRequest, server: Place) -> Iterator[Any]:
    """A client of a server."""
    made = DRIVERS[request.param](server.url, **server.options)
    yield made
    made.close()


@pytest.fixture
def server_url(new_place: NewPlace) -> str:
    return new_place("served v1").url
