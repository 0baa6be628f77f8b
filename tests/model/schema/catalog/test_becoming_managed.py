"""A program whose view is from before the first migration leaves the catalog of the adopted table alone."""

import contextlib

import pytest

from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model import Migrations, SchemaError
from pytikv.model.schema.catalog.leases import Leases
from tests.support.changed_tables import db, table

__all__ = ["db"]


@pytest.mark.parametrize("index", [[], ["name"]], ids=["fewer indexes", "another index"])
def test_a_write_within_the_lease(db, tmp_path, index):
    service = table(name=str, age=(int, 0), options={"index": ["age"]})
    script, place = table(name=str, options={"index": index}), service.schema.place
    assert script.get(db, 1) is None
    leases = Leases.of(backend_of(core_of(db)), place.catalog_key)
    stale = leases.latest

    migrations = Migrations(tmp_path / "migrations")
    migrations.make([service], "initial")
    migrations.apply(db)
    keys = [place.catalog_key, place.description_key]
    before = db.snapshot().batch_get(keys)

    # Only an embedded store can revoke a view. Another process would still trust it.
    leases.latest = stale._replace(generation=leases.generation, until=2**63)
    with pytest.raises(SchemaError, match="index 'name'") if index else contextlib.nullcontext():
        script.put(db.with_options(isolation="SI"), script.cls(1, "ann"))
    assert db.snapshot().batch_get(keys) == before
    assert service.select(age=0).count(db) == (0 if index else 1)
