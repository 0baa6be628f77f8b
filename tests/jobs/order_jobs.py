"""Fixtures and calls for jobs on the table of `orders.py`. Unlike that module, no worker has to import this one."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.jobs.source_modules import load_module
from tests.jobs.orders import ROWS, orders, raise_by_one, some_orders
from tests.support.stopped_jobs import stop_after


@pytest.fixture
def place(new_place):
    # A step ends at the border of a region, so the regions of earlier tests would change the counts.
    return new_place("served v2", stores=3, unsplit=True)


@pytest.fixture
def served(place):
    with place.connect() as db:
        orders().put_many(db, some_orders())
        yield db


@pytest.fixture
def filled(db):
    orders().put_many(db, some_orders())
    return db


def raised(db):
    return [row.raised for row in orders().select().allow_scan().all(db)]


def interrupted(call, rows, **options):
    with pytest.raises(InterruptedError):
        call(batch=10, on_progress=stop_after(rows), **options)


def elsewhere(function, *args):
    """Make a call beside the one of this thread."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def backfill(db, function=raise_by_one, **options):
    return orders().select().allow_scan().backfill(db, function, batch=30, **options)


def raise_by_files(db, folder, executor):
    """Run two versions of a file that the workers cannot read."""
    path = folder / "0002_raise.py"
    for number in (1, 20):
        path.write_text(f"BY = {number}\ndef change(row): return {{'raised': row.raised + BY}}")
        module = load_module(path)
        path.unlink()
        backfill(db, module.change, executor=executor)
    assert raised(db) == [21] * ROWS
