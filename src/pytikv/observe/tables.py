"""The records of table operations, as the sinks see them. `model.storage.dispatch` creates them.

An operation is a call named ``table_`` and its method, such as ``table_get``, around the calls of its transaction.
Like a scan, `query` has a record for each page. The facts of a record:

    table                     the table's name. Other records do not have this fact
    start_ts                  only if the operation runs in a transaction or snapshot of the caller
    index                     of a query: the index that it used. Missing if it used the key
    rows_read, rows_returned  of a query: the stored rows or index entries that it looked at, and its results
    query                     of a page of `query`: a dict that all its pages share, for the data of sinks
    is_end                    of a page of `query`: no rows follow
"""

from typing import Any, Final

from pytikv.observe.telemetry import CallRecord

METHOD_PREFIX: Final = "table_"
_OF_QUERIES: Final = ("index", "rows_read", "rows_returned")


def table_of(record: CallRecord) -> str | None:
    """Return the table of an operation, or None for another call."""
    return None if record.attributes is None else record.attributes.get("table")


def table_around(record: CallRecord) -> str | None:
    """Return the table of an operation, or of the innermost operation that a call is a part of."""
    while table_of(record) is None and record.parent is not None:
        record = record.parent
    return table_of(record)


def query_facts(record: CallRecord) -> dict[str, Any]:
    """Return the index and the numbers of rows, as far as a record has them."""
    noted = record.attributes or {}
    return {name: noted[name] for name in _OF_QUERIES if noted.get(name) is not None}
