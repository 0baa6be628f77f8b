"""Update or delete the rows of a query, in one transaction or in many.

A *recheck* evaluates the query's conditions again on the version of a row that a write will replace. A *walk* is a
job's pass over the key ranges of a plan, in *steps* of one transaction each. An *entry* is a key of an index.

For `orders.select(state="new").update(db, state="open")`, `calls` checks the arguments. `atomic` then collects the keys
of the matching rows, rechecks these rows, and passes them to the table's writer in one write. `returning` gives the
changed records instead of their number. `stepwise` makes such a change as a resumable job, with one transaction for
each step. `table_updates` and `upserts` implement `Table.update_many` and the upserts.
"""
