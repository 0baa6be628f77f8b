"""Finds out whether the reads of a serializable transaction are still valid."""

import itertools

from pytikv import ReadConflict

OUTS = itertools.count()


def conflict_of(txn):
    """Commit with a write that nobody reads, and return the ReadConflict or None."""
    txn.put(b"out %d" % next(OUTS), b"")
    try:
        txn.commit()
    except ReadConflict as error:
        return error
    return None
