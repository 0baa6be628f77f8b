"""Writes that pass a table by, as those of a program that knows neither its indexes nor its catalog."""

from collections.abc import Mapping
from typing import Any

from pytikv import TransactionClient
from pytikv.client.handover import put_all
from pytikv.model import Table
from tests.support.table_parts import encoded_row


def write_pairs(db: TransactionClient, pairs: Mapping[bytes, bytes | None]) -> None:
    """Store some pairs. None deletes a key."""
    with db.begin() as txn:
        for key, value in pairs.items():
            if value is None:
                txn.delete(key)
            else:
                put_all(txn, {key: value})


def write_row_only(db: TransactionClient, table: Table[Any], *values: Any) -> None:
    """Store the main value of the record with these fields, and leave all entries as they are."""
    row = encoded_row(table, table.cls(*values))
    write_pairs(db, {row.row_key: row.puts[row.row_key]})


def entry_of(table: Table[Any], *values: Any) -> Any:
    """Return the first index entry of the record with these fields."""
    return encoded_row(table, table.cls(*values)).entries[0]
