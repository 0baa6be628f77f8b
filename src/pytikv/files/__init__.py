r"""Read and write CSV, JSON and workbook files, without any knowledge of tables.

`pytikv import` and `pytikv export` use this package for raw key-value pairs. `model.formats` builds on it to read and
write the rows of tables.

Terms:

* A *record* is one entry of a file: a CSV row, a row of a sheet or a JSON object. It consists of *cells*.
* A *chunk* is a batch of consecutive records with their line numbers. Readers yield chunks for speed.
* A *bad row* (`BadRow`) stands for a record that cannot be used. It is yielded, not raised, so reading can go on.
* A *note* is a warning for the user about how a file was read. A `note` callback receives it.
* A *null marker* is an unquoted cell that means null: by default an empty cell, `NULL` or `\N`.
* A *database dump* is the text output of PostgreSQL's `COPY` or MySQL's `INTO OUTFILE`. Unlike plain CSV, it uses
  backslash escapes. Its *dialect* is its separator, quoting, escapes and null marker.
* A row is *acknowledged* once it and all earlier rows are written or reported as bad. A *progress file* stores the
  number of acknowledged rows, so that an interrupted import can resume.

For example, this is how the command line imports `users.csv.gz`, which has these lines:

    id;name
    7;Ada

1. `formats` finds that the file is CSV, and `opening` decompresses and decodes it.
2. `dump_evidence` scans it for backslash escapes, and `dialects` decides that it is plain CSV. `database_dumps` would
   otherwise convert it to plain CSV.
3. `csv_layout` detects the separator and the header, and `csv_rows` yields the chunk `([2], [["7", "Ada"]])`.
4. `readers` applies the field specs `user/{id}` and `name` (see `template`), which gives the pair `b"user/7"`,
   `b"Ada"`.
5. `raw_import` writes the pairs in parallel batches. `row_digest` computes the checksum for the progress file.

`workbooks` takes the place of steps 1 to 3 for spreadsheets. `raw_export` and `csv_writer` write files.
"""
