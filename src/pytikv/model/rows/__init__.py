"""Read rows by key, and write them together with their index entries. `Table` calls this package.

- A *record* is an instance of the table's class. A *row* is its stored form: a main value, and one more value for each
  field group. An *entry* is a key-value pair of an index.
- An *encoded key* is a row's primary key as bytes. Its *row key* is the complete key under which it is stored.
- A `Rows` object reads and writes one table through one class. The class is *bound* to the table's stored schema, and
  there is one `Rows` for each such schema.
- The *catalog row* of a table names its current schema and the states of its indexes. A client caches it as a *view*,
  for the time of a *lease*.
- A *write* is one put, insert, update or delete of any number of rows. Its *source* is the application, a load, or
  maintenance. A *call* is a write together with those that it causes, such as cascades.
- A *write plan* lists the indexes and references that writes must maintain, according to the catalog row.
- A *write hook* implements one feature of tables, such as indexes, ids or expiry, in the phases of a write.
- A *batch* is a batch writer, which encodes records first and writes them later, in transactions of its own.
- A *former key* is a row's key as an earlier version of pytikv stored it, without converting it to the declared type.
- A *late note* lists index entries of rows that expire so soon that the sweep of expired rows may have passed them.
- A *claim* is an entry of a unique index that a row is about to gain.

For example, `users.insert(txn, User(id=None, email="a@b"))` runs as follows:

1. `writer` creates a `Write` (`changes`), and passes it to the `pipeline`, which calls the `hooks` in each phase.
2. `bindings` picks the `Rows` for the stored schema. `ids` fills in the id, and `new_rows` encodes the row and its
entries.
3. One request reads the row key, and the entry for "a@b" that `indexes` asks for.
4. If neither exists, all pairs go into the transaction's buffer at once. Otherwise the call raises an error, and the
buffer is unchanged.

`users.get(txn, 7)` later reads the row through `by_key`.
"""
