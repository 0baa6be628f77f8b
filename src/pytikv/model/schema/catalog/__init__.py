"""The catalog: what the database records about each table, and how running processes agree on it.

- The *catalog row* of a table is one key. It has the state of each index, the table's foreign keys, and the digest of
  the *stored schema*, which has a key of its own. A schema is *automatic* if a write stored it; otherwise a migration
  *owns* the table. Tables of pytikv 0.6 and earlier may have only a *description* instead.
- A *declaration* is a table as one process defines it, with `Table(...)`. A `TableLocation` (`place` in signatures) is
  a table's name, key prefix and key style. Keys are encoded tuples, or readable *text keys* such as `user_1001`.
- A *form* is the JSON that says how the keys of the rows or of an index are built: fields, types and options.
- An index is *live* while all writers must maintain it, and *ready* once readers may use it. A *version mark* records
  that no row is older than some version of the class, and goes through the same states.
- A *view* is a cached copy of a catalog row. It is valid for one *lease* of two seconds.
- A *write plan* lists the indexes and constraints that a write must maintain according to a view.
- A *link* is a stored foreign key from a *child* table to a *parent* table. It is *unchecked* until a scan has found no
  *orphan*, that is, no child row whose parent is missing. Then it is *ready*.
- A *field group* is a set of fields that is stored under a separate key, beside the main value of its row.

When one process calls `users.build_index(db, "age")` while others insert rows:

1. `transitions` marks the index as building in the catalog row (`row`), with its form (`index_forms`). It then waits
until all older views have expired (`leases`).
2. An insert asks `table_catalog` for its write plan, which `write_plans` computes from the view. The plan includes the
new index, even if the inserting process does not declare it.
3. If the view expires before the insert commits, the commit reads the row again, and aborts if the plan has grown.
4. After the existing rows are indexed, `transitions` marks the index as ready, and `table_catalog` lets queries use it.

Foreign keys follow the same pattern in `links` and `linking`. `referrers` finds them for a delete, and `restored_links`
updates them after a restore.
"""
