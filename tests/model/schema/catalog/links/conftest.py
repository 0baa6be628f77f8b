import pytest

from pytikv import TransactionClient
from pytikv.model.schema.catalog import leases


@pytest.fixture(params=["embedded", "served v2"])
def place(request, new_place, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.05)
    return new_place(request.param)


@pytest.fixture
def db(place):
    with TransactionClient.connect(place.url, **place.options) as client:
        yield client
