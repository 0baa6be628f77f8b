"""Writes one record through a batch, and raises its error as a single call would."""

from __future__ import annotations


def batch_put(db, table, record):
    with db.batch() as batch:
        batch.put(table, record)
    for error in batch.result.errors.values():
        raise error
