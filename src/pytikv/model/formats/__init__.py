"""Convert the records of a table to and from CSV, JSON, workbooks, Parquet and Arrow.

A *record* is an instance of a table's class, and a *row* is its counterpart in a file or a data frame. This package
neither writes to the database nor keeps progress; `model.transfer` does that. `pytikv.files` parses the files.

* `sources` opens the input of a load, and yields its rows as records.
* `conversion` converts single cells and rows, in both directions.
* `arrow` returns query results as Arrow batches, and writes Parquet files.

For example, `sources.row_source` opens `users.csv` and gets the row `["7", "25.03.2026"]` from the CSV parser.
`conversion` turns it into `User(id=7, joined=date(2026, 3, 25))`. When the table is queried with `Select.arrow`,
`arrow` returns that record in a batch with an `int64` and a `date32` column.
"""
