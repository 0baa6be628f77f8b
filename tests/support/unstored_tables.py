"""Tables as the first releases left them: rows, entries and a catalog row, but neither a schema nor a description.

Any class may read such a table, so its rows need not fit that class. The first write stores the writer's schema.
"""

from pytikv.model.schema.catalog.row import READY, CatalogRow
from tests.support.direct_writes import write_pairs
from tests.support.table_parts import catalog_key_of, catalog_of, row_pairs_of


def put_unstored(db, table, *records):
    """Store new rows, and no schema. The table may have `upgrade=`, and indexes with properties and functions."""
    pairs = {key: value for record in records for key, value in row_pairs_of(table, record).items()}
    if db.snapshot().get(catalog_key_of(table)) is None:
        declared = catalog_of(table).declaration
        row = CatalogRow(dict.fromkeys(declared.forms, READY), {}, rows=declared.rows, forms=dict(declared.forms))
        pairs[catalog_key_of(table)] = row.encode()
    write_pairs(db, pairs)
