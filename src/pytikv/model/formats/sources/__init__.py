"""Open the source of a load, and yield its rows as records with their line numbers.

Terms:

* A *source* is a file, a folder, a data frame, an Arrow stream or an iterable. A *record* is an instance of the table's
  class, and a row that cannot be converted to one is yielded as a `BadRow`.
* A *chunk* is a batch of rows with their line numbers. A *note* is a warning for the user.
* A *part* is the unit of work and of progress: one text file, or a range of row groups in a Parquet file.
* A *partition column* comes from a folder name such as `country=NO`, and has one value for all files in that folder.
* The *dialect* of a text file is its quoting, escapes and null marker. The *value format* of a column is its decimal
  mark and its order of day and month.
* The *prescan* reads all text files of a folder before the load, to detect the dialect and value formats of each.
* A *bookmark* stores what was detected about a text file, and a line at which reading can resume.
* A *digest* is a checksum of the rows read so far. A resumed load uses it to verify the rows that it skips.

For example, a load gets the folder `sales/` with the files `country=NO/a.csv` and `country=SE/b.csv`:

1. `folders` lists the files, and `file_sets` makes one part of each.
2. `folder_prescan` finds `25.03.2026` in `a.csv`, so that file has the day first. It decides `b.csv` by that file's own
   dates, and stores each decision in the bookmark of its part (`bookmarks`).
3. `row_source` opens each file, `partition_columns` adds `country` to its rows, and `conversion` builds the records.

`arrow_input` reads Parquet files, data frames and Arrow streams.
"""
