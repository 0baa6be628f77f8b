"""Drops a table as `pytikv table drop` does, for which `Table` has no method."""

from pytikv.model.storage.dispatch import in_client
from pytikv.model.upkeep.dropping import drop_table
from tests.support.table_parts import inner_table


def drop_stored_table(db, table, *args):
    """Delete a table with its catalog row. Further arguments and the result are those of `drop_table`."""
    return in_client(db, drop_table, inner_table(table), *args)
