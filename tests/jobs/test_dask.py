"""Jobs on a real Dask cluster on 127.0.0.1 end with the right data, although a worker is killed."""

import dataclasses
import functools
import logging
import os
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from pytikv.backup import backup, verify
from pytikv.model import Table
from tests.backup import workers
from tests.backup.running import command
from tests.jobs.order_jobs import raise_by_files
from tests.jobs.orders import orders, some_orders

pytestmark = [pytest.mark.long, pytest.mark.process]

LOOPBACK = "127.0.0.1"


@pytest.fixture
def fuse(tmp_path):
    """While this file exists, the next worker that has done a few steps is killed."""
    return tmp_path / "fuse"


@pytest.fixture
def distributed(monkeypatch):
    """The package, which otherwise would leave a thread and variables of the environment to later tests."""
    package = pytest.importorskip("distributed")
    with mock.patch.dict(os.environ), ThreadPoolExecutor(1) as offload:
        monkeypatch.setattr(package.utils, "_offload_executor", offload)
        yield package


@pytest.fixture
def dask(distributed, fuse, tmp_path):
    """A client of two worker processes. Dask replaces a killed one."""
    # Dask serves HTTP even without a dashboard, so those ports get an address too.
    cluster = distributed.LocalCluster(
        n_workers=2,
        threads_per_worker=1,
        host=LOOPBACK,
        protocol="tcp://",
        dashboard_address=None,
        scheduler_kwargs={"dashboard": False, "dashboard_address": f"{LOOPBACK}:0"},
        local_directory=str(tmp_path),
        silence_logs=logging.CRITICAL,
    )
    with cluster, distributed.Client(cluster, set_as_default=False) as client:
        client.run(functools.partial(workers.prepare, fuse))
        yield client


@dataclasses.dataclass
class Product:
    id: int
    cents: int


def test_a_backfill_changes_each_row_once_although_a_worker_is_killed(new_place, dask, fuse, tmp_path):
    products = Table("product", Product, key="id")
    everything = products.select().allow_scan()
    with new_place("served v2").connect() as db:
        products.put_many(db, [Product(number, 1000) for number in range(120)])
        fuse.touch()
        everything.backfill(
            db, lambda one: {"cents": one.cents + 50}, name="up", batch=10, executor=dask.get_executor()
        )
        assert not fuse.exists()
        assert everything.values("cents").all(db) == [1050] * 120

        # A cluster takes seconds to start, so this one also shows that a file which is loaded by path reaches it.
        orders().put_many(db, some_orders())
        raise_by_files(db, tmp_path, dask.get_executor())


def test_a_backup_outlives_a_killed_worker_and_the_command_restores_it(new_place, dask, fuse, tmp_path):
    place, folder = new_place("served v2"), tmp_path / "backup"
    with place.connect() as db:
        db.run(lambda txn: txn.batch_put({b"key_%03d" % number: b"value" * 4 for number in range(120)}))
        db.split([b"key_060"])
    fuse.touch()
    assert backup(place.url, folder, executor=dask.get_executor()).pairs == 120
    assert not fuse.exists()
    target = place.other_keyspace("restored")
    command("restore", folder, "--url", target, "--dask", dask.scheduler.address)
    verify(folder, place.url)
    verify(folder, target)
