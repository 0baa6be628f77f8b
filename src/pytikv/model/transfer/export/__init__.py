"""Export the rows of a table, as of one timestamp, to CSV, JSON lines or Parquet.

Terms:

* A *part* is a key range of the table. Its *position* is the last key that was exported.
* A *step* writes the next rows of one part to a temporary file, called a *piece*.
* The *working directory* is a hidden folder beside the target. It holds the pieces until the export is complete.
* The *ledger* is a file in that directory. It stores the timestamp and the positions, so that an export can resume.
* A *GC barrier* keeps TiKV from deleting the row versions at the export's timestamp.
* A *note* is a warning in the report. It is also logged.

For example, `export(db, users, "users.csv")` creates a `FileExport` (`exporter`), which splits the table into parts and
starts a job. For a part with 25,000 rows, `export_steps` writes the pieces `0-20000.csv` and `20000-25000.csv` into
`.users.csv.export/`, and the ledger records the position after each. When all parts are done, `exporter` joins the
header and the pieces into `users.csv`, and the working directory is deleted.
"""
