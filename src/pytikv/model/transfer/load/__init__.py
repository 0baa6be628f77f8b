"""Write many rows to a table in bounded memory, without losing data unnoticed. `model.bulk` is the public interface.

Terms:

* The *source* is the input. A row *provides* a field if the source has a value for it; the code calls these fields
  `given`. A *bad row* is one that cannot be converted, or that the table rejects.
* A *wave* is a batch of rows that is written by several parallel transactions. The next wave waits for it.
* A row is *acknowledged* once it and all earlier rows are written or reported as bad.
* A *part* is a text file or a range of a Parquet file. Its *position* is its number of acknowledged rows.
* A *run* is one call of `load`. It can resume an earlier run from the positions in the *ledger*, which is a *progress
  file* or a job in the database.
* A *step* is one task of a worker, which loads the next rows of one part. Without workers, a step is a wave.
* The *key log* has the keys of the acknowledged rows, so that a resumed run can still detect duplicates.
* A *plain row* is a new row in a compact form, for the fast path that skips the table's write hooks.
* A *waiting row* refers to a parent in the same table that is not stored yet. A *draft* is a row that is written
  without some of its references at first, to break a cycle.
* A row *resets* a field if it would replace a stored value that the source does not provide. The *reset check* stops
  the load then, unless `reset_fields` allows it.
* The *stock* holds ids that were reserved from the table's sequence for rows that have none.
* A *bookmark* has the detected format of a text file, and points from which it can be read without its earlier lines.
* A *note* is a warning in the report. It is also logged.

For example, `load(db, users, "users.csv", checkpoint="users.state")` works like this:

1. `load_ledger` finds no earlier run in `users.state`, and `part_stream` opens the file at its first row.
2. `loader` encodes rows until the wave is full (`wave_rows`, `plain_rows`). `id_assignment` gives them ids if needed.
3. `data_loss` stops the load if a column would be dropped, or if `duplicate_keys` has found a repeated key.
4. `key_log` records the keys, and `loader` writes the wave. Where a row replaces a stored one, `resets` checks that no
   stored value is lost. A row whose parent is missing goes to `waiting_rows`.
5. The new position is saved, and the next wave begins. At the end, `load_report` returns the report or raises.

With an executor, `parallel_load` hands the parts to workers, and each worker runs a `Loader` in `load_steps`.
"""
