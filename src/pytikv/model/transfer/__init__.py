"""Move many rows into or out of a table: `load` implements `model.bulk`, and `export` implements `model.export`.

`model.formats` converts the rows. This package writes or reads them in bulk, limits the rate, runs workers, and stores
the progress so that an interrupted call can resume.

Both use the terms of `pytikv.jobs`. The work is split into *parts*, each with a *position* that says how far it has
come. A *ledger* stores the positions, in a file or in the database. A *run* is one call of `load` or `export`.

For example, `load(db, users, "users.csv", checkpoint="users.state")` is killed after 40,000 rows. Its ledger,
`users.state`, has one part with that position, so the next run of the same call skips these rows. Each subpackage
follows such a call through its modules.
"""
