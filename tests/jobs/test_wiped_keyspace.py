"""The progress of a job goes when all data of its keyspace is deleted."""

import functools

import pytest

from tests.jobs.order_jobs import filled, interrupted, raised
from tests.jobs.orders import ROWS, orders, raise_by_one, some_orders

__all__ = ["filled"]


@pytest.fixture
def resume(filled):
    call = functools.partial(orders().select().allow_scan().backfill, filled, raise_by_one, name="raise")
    interrupted(call, 20)
    return call


def test_a_job_starts_again_after_everything_was_deleted(filled, resume):
    filled.delete_range(None, None)
    orders().put_many(filled, some_orders())
    resume()
    assert raised(filled) == [1] * ROWS


@pytest.mark.parametrize(("start", "end"), [(b"\xff", None), (None, b"\x00")])
def test_a_job_continues_after_other_keys_were_deleted(filled, resume, start, end):
    filled.delete_range(start, end)
    resume()
    assert raised(filled) == [1] * ROWS
