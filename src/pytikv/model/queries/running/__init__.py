"""Run a plan as a tree of steps, each of which returns pages of rows.

`pytikv.model.queries` defines the nouns of plans. In addition:

- A *job* is a coroutine function that sends one request. `Reads` runs the jobs of a query concurrently.
- A *cost meter* counts the bytes and requests of one candidate of a plan race.
- The *form* of a row is a record (`fields` is None), or a dict of some fields.

For `select(author=7).limit(10).all(db)`, `executor` makes one `IndexScan`, which asks `ranges` for ten entries.
`loading` fetches their rows and checks that each row still has its entry. In a serializable transaction, `usage` keeps
the keys after the last returned row out of the read set. `observing` reports the numbers of rows.

Other queries add steps: `plan_race` for several candidates, `sorting` and `ties` for an order that the index does not
give, `semi_join` for subqueries, and `grouping` with `accumulation` for aggregates.
"""
