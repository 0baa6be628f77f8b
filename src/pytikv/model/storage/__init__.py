"""How a table maps to key-value pairs, and how calls and jobs read and write these pairs.

- A `TableLocation` (`place` in signatures) is a table's name, key prefix and key style. Keys are encoded *tuples*, or
  readable *text keys* such as `user_1001`.
- A *record* is an object of the application's class, and a *row* is its stored form. A row has a *main value*, and one
  more value under a separate key for each *field group*.
- An *entry* is a key-value pair of an index. It may contain copies of *covered* fields.
- A *part* is one field of a key or an index. An index may also contain a *term*: a nested or computed value.
- A *head* is the common prefix of the keys of a table's rows or of one index. A hash *shard* may follow it.
- An *encoded key* is a row's primary key as bytes, without head and shard. A *row key* is the complete database key.
- A *layout* computes these keys for one table.
- A *walk* is a job that scans key ranges in batches. It makes one or more *passes*, and each batch is a *step* with its
  own transaction. `pytikv.jobs` defines the other terms of jobs, such as ledger and fence.

For `users = Table("user", User, key="id", unique=["email"])` and `users.insert(db, User(7, "a@b"))`:

1. `table_schema` validates the declaration, and `registry` checks it against the process's other tables.
2. `dispatch` begins a transaction, and runs the insert for a blocking or an asyncio client.
3. `layout`, with `location` and `key_encoding`, computes the row key `("user", 0, 7)` and the entry `("user", "email",
"a@b")`, whose value points to the key 7. `text_layout` does the same for text keys.
4. A later read decodes the row in `stored_rows`, which applies `upgrades` to rows of old versions.

`key_columns`, `entry_pages` and `tuple_pages` encode and decode many keys at once. Walks are in `jobs`, `passes` and
`walk`, and `job_ledgers` stores their progress.
"""
