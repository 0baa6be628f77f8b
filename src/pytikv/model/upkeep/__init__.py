"""Maintenance of whole tables while they are in use: index builds, checks, sweeps, truncation and drops.

- A *job* is one such operation (`table_job`). It scans key ranges in one or more *passes*. Each batch is a *step* with
  its own transaction or snapshot, and `found` has its key-value pairs.
- An *entry* is a key-value pair of an index. Its *owner* is the row that it points to. It is *dangling* if that row is
  missing or should not have the entry.
- The *catalog row* has the state of each index. An index is *live* while writers maintain it, and *ready* once readers
  may use it. Processes cache the catalog row for one *lease*, so a job waits after each change.
- A *link* is a stored foreign key. An *orphan* is a row whose parent is missing.
- A *sweep* deletes expired rows. Its *position* says up to which time it is done. A *late note* lists entries that were
  written with a time behind or near that position.
- The *table's note* is a record about the table that is stored outside its keys, so that copies leave it out.
- A table's *footprint* is the set of key ranges that it occupies. A `TableLocation` (`place` in signatures) is its
  name, key prefix and key style.

For `users.build_index(db, "age")` and a later `users.check(db)`:

1. `automatic_indexes` adds the index to the stored schema. `builds` makes it live, and waits for a lease.
2. A first pass deletes the stale entries of earlier builds, which `entry_owners` identifies.
3. A second pass writes the entries of each batch of rows, and locks these rows. Then the index becomes ready.
4. `checks` compares the rows with the entries in both directions, and `orphans` checks the foreign keys.

`maintenance` drops an index, `truncation` empties a table, `dropping` removes it, and `sweep` deletes expired rows.
`discovery`, `footprint` and `sizes` inspect tables without their classes, for backups and the command line.
"""
