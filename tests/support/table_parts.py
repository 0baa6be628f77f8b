"""The keys, bytes and inner parts of a table. Only this module knows where a `Table` keeps them.

Prefer the functions that return keys and bytes: a test that uses only these survives a change of the inner classes.
"""

from pytikv.model.storage.dispatch import in_client

# --- keys and bytes ---------------------------------------------------------------------------------------------------


def row_key_of(table, key):
    """Return the store's key of the row with this primary key."""
    layout = layout_of(table)
    return layout.row_key(layout.encoded(key))


def row_value_of(table, record):
    """Return the main value that the table stores for a record."""
    return codec_of(table).encode(record)


def row_pairs_of(table, record):
    """Return a dict of all pairs that the table stores for a record, with its groups and index entries."""
    return encoded_row(table, record).puts


def encoded_row(table, record):
    """Return a record as it would be written, with its `row_key`, its index `entries`, and all pairs in `puts`."""
    return table.rows.new_row(record)


def encoded_key_of(table, record):
    """Return the bytes of a record's primary key, without the table's prefix."""
    return table.rows.encoded_of(record)


def catalog_key_of(table):
    """Return the key of the table's catalog row."""
    return layout_of(table).catalog_key


def index_range_of(table, index):
    """Return the start and the end of the keys of an index."""
    return layout_of(table).index_range(index)


def key_ranges_of(table):
    """Return the key ranges of the table's data. The rows come first."""
    return layout_of(table).everything()


def field_names_of(table):
    """Return the names of the fields of the table's class."""
    return record_access_of(table).fields


# --- inner parts, for the tests of these parts ------------------------------------------------------------------------


def layout_of(table):
    """Return the `Layout`, which builds and parses keys."""
    return table.rows.layout


def codec_of(table):
    """Return the `RowCodec`, which encodes and decodes values."""
    return table.rows.codec


def record_access_of(table):
    """Return the `Records`, which reads and builds objects of the table's class."""
    return table.rows.records


def catalog_of(table):
    """Return the object that loads and caches the table's catalog row."""
    return table.rows.catalog


async def writing_catalog_of(table, txn):
    """Like `catalog_of`, under the schema that a write in this asyncio transaction would use, or store."""
    return (await table.rows.bindings.for_writing(txn)).catalog


def store_schema(db, table):
    """Store the table's automatic schema, or what its class adds, without writing a row."""
    return in_client(db, lambda core: table.rows.bindings.for_writing(core.snapshot()))


def writer_of(table):
    """Return the object that carries out the table's writes."""
    return table.rows.writer


def inner_table(table):
    """Return the object that internal functions, such as `drop_table`, take instead of a `Table`."""
    return table.rows


def bound_table(table):
    """Return the object that has served the table's last call under a stored schema, in place of `inner_table`."""
    return table.rows.bindings.latest[0]
