"""Batches whose items may fail."""

import contextlib

import pytest

from pytikv.errors import IncompleteWrite


@contextlib.contextmanager
def failing_batch(db, **options):
    """Like `db.batch`, for a batch that must end with IncompleteWrite."""
    with pytest.raises(IncompleteWrite), db.batch(**options) as batch:
        yield batch


def batch_put(db, table, record):
    """Write one record through a batch, and raise its error as a single call would."""
    with contextlib.suppress(IncompleteWrite), db.batch() as batch:
        batch.put(table, record)
    for error in batch.result.errors.values():
        raise error
