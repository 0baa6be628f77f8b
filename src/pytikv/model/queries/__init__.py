"""Plan and run the queries of a table: `select` and all of its terminal methods, such as `all`, `count` or `update`.

- A *row* is stored under its key, and is decoded to a *record* of the table's class. An *entry* is a key of an index.
- A *pair* is a stored key with its value: a row, or an entry. A *position* is such a key without its *head*, which
  names the table, the index and the shard. A cursor holds a position.
- A *subject* is a field of a table. A *term* is a nested or computed value, such as `c.email.lower()`.
- A field is *loose* if its values may have several classes, such as int and float, which keys sort apart.
- A *search* is what an index can look up for one field: some values, or ranges. The other conditions are *filters*.
- An *access path* is the table's key or an index, as a query uses it. A *plan* is an access path with key ranges and
  filters. A *point* is a range that holds a single key.
- The *shape* of a query is the query without its values. The *fixed plan* is the plan that the planner prefers for a
  shape. Cursors refer to it, even if another plan reads the rows.
- A *plan race* runs several *candidates* (plans, or unions of plans) side by side to find the cheapest one.
- A *union* finds the rows of `a | b`, with one *arm* for each alternative.
- A subquery is either *read whole*, or *probed* for the values that some rows of the outer query have.
- A *step* is an operator of a running query, such as a scan or a sort. It returns its rows in *pages*.
- A row's *rank* is its sort key in the query's order, followed by its encoded key.

An example, for a table with the indexes `author` and `(topic, Desc("at"))`:

    posts.select(author=7, topic=3).all(db)

1. `language` turns the keywords into two `OneOf` conditions of an immutable `Query`. `per_table` starts it.
2. `planning` finds a search for each field, and an access path for each index. The fixed plan reads one range of one
index, and filters by the other field. Later queries of this shape only bind their values to that plan.
3. `running` races both indexes, because either may be the shorter one. The winner's `IndexScan` reads its entries,
fetches their rows in one request, and drops the rows that fail the filter.

`writing` updates or deletes the rows that a query finds. `unique` reads one row by a unique index, `related` reads
parents and children, `cursors` signs positions, and `explaining` describes plans.
"""
