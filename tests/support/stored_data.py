"""The data of a table in a form that tests can compare."""

from pytikv.model.storage.upgrades import plain_fields
from tests.support.table_parts import inner_table


def stored_data(db, table):
    """Return the version and the fields of each row, in any order of the fields, and the bytes of each index entry."""
    rows, snapshot = inner_table(table), db.snapshot()

    def pairs(index):
        return [pair for span in rows.layout.ranges(index) for pair in snapshot.scan(*span)]

    def decoded(value):
        return rows.codec.version_of(value), plain_fields(rows.codec, rows.records, [value])

    return [(key, decoded(value)) for key, value in pairs(None)], list(map(pairs, table.schema.indexes))
