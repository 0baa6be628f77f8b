"""Fixtures of the tests of queries: an embedded store, and a separate prefix for each table."""

import itertools
from collections.abc import Callable, Iterator

import pytest

import pytikv
from tests.support.txn_world import store, world

__all__ = ["store", "world"]

_prefixes = itertools.count()


@pytest.fixture(scope="module")
def db(new_module_place) -> Iterator[pytikv.TransactionClient]:
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        # The first request opens the connection to the store, which would count as a leak of the first test.
        client.snapshot().get(b"key")
        yield client


@pytest.fixture(scope="module")
def new_prefix() -> Callable[[], bytes]:
    return lambda: b"%06d/" % next(_prefixes)
