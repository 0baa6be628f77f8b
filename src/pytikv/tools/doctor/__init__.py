"""The `pytikv doctor` command: examine a cluster and this process, and report problems with advice.

- A *check* examines one subject, such as locks or backups, within a deadline of its own.
- *Evidence* is the plain data that a check collects. It is evaluated without I/O.
- A *finding* is one result of a check, with a severity, the figures behind it, and what to do.
- A *maintenance task* is recurring work that an operator can forget, such as garbage collection. `pytikv maintain`
  repeats the checks of these tasks, and exports their findings as metrics.
- The *site* is the examined database, with the connections that could be opened to it.
- The *scope* is what the user expects of the site: its tables, its backups and its GC life time.

For example, `examine` opens the `site` and runs the check "locks". `data.locks` scans some regions and returns an
`evidence.Locks`. `cluster_rules.locks` turns that into `findings`, such as "3 locks outlived the transaction", and
formats their numbers with `figures`.

The other collectors are `gather` (PD, the stores and this process), `tables`, and `operations` (garbage collection,
followers, jobs, restores and backups). `maintenance_rules` evaluates the evidence of the last two.

If a check is not possible, for example because a store is down, the report says why, and the other checks continue.
Nothing is written to the cluster, and only a limited part of the data is read.
"""
