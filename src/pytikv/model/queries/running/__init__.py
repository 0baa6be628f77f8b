"""Run a query plan as a tree of steps, each of which returns pages of rows.

- A *plan* reads key ranges of one *access path*: the primary key or an index. The *fixed plan* is the one that is
  chosen from the query alone, before anything is read.
- A *step* is an operator of a running query, such as a scan, a sort or a union. A union's inputs are its *arms*.
- A *pair* is a stored key with its value: a row, or an *entry* of an index. A *point* is a range of a single key.
- A *position* is the key of a pair without the prefix of its table or index. A cursor holds one.
- A row's *rank* is a byte string that sorts in the query's order. *Ties* are rows that are equal in that order.
- A *plan race* runs several *candidates* for one query side by side, until the cheapest wins. A candidate is *short*
  if its first request reaches the end of its ranges. A *cost meter* counts the bytes and requests of one candidate.
- The *shape* of a query is what it searches and sorts by, without the values.
- A subquery is either *read whole*, or *probed*: run for just the values that the outer rows have.
- A *job* is a coroutine function that sends one request. `Reads` runs the jobs of a query concurrently.
- A *wave* is a set of ranges whose first requests are sent together. Ranges whose pairs are merged form a *group*.
- The *form* of a row is a record (`fields` is None), or a dict of some fields.

For `select(author=7).limit(10).all(db)`, `executor` makes one `IndexScan`, which asks `ranges` for ten entries.
`loading` fetches their rows and checks that each row still has its entry. In a serializable transaction, `usage` keeps
the keys after the last returned row out of the read set. `observing` reports the numbers of rows.

Other queries add steps: `plan_race` for several candidates, `sorting` and `ties` for an order that the index does not
give, `semi_join` for subqueries, and `grouping` with `accumulation` for aggregates.
"""
