"""Fixtures that keep a catalog lease from ending. `conftest.py` makes them available everywhere.

A call that finds the lease nearly over renews it, and predicts its first read. So after a pause of two seconds, which
a busy machine may cause anywhere, a table sends other requests. A test that counts them in real time needs one of
these fixtures. It must not change an index on a server, because that would wait for the end of the lease.
"""

import pytest

from pytikv.model.schema.catalog import leases


def _lasting_leases():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leases, "LEASE_S", 3600.0)
        yield


lasting_leases = pytest.fixture(_lasting_leases, name="lasting_leases")
lasting_module_leases = pytest.fixture(_lasting_leases, name="lasting_module_leases", scope="module")
"""For a file whose tests share a table, which may get its lease before the first of them."""
