r"""Convert CSV cells, JSON objects and typed cells to the records of a table, and back. No I/O.

Terms:

* A *record* is an instance of the table's class. A *row* is its counterpart in the *source*, which is the input of a
  load. A row has *cells* in CSV, and *members* in JSON.
* A *typed cell* comes from a workbook or from Arrow, and is already a Python value and not a string.
* A *chunk* is a batch of rows with their line numbers. A row that cannot be converted becomes a `BadRow`.
* A *null marker* is an unquoted cell that means None: by default an empty cell, `NULL` or `\N`.
* A *value format* is the decimal mark, the order of day and month, and the time zone of a column.
* A row *provides* a field if the source has a value for it. Other fields get their defaults.
* A *note* is a warning for the user about how the source was read.
* An *arm* is one alternative of a union type. A *reflected* table has no class, and its records are dicts.

For example, a CSV file has the header `ID,Date added` and the row `7,25.03.2026`:

1. `name_matching` maps the columns to the fields `id` and `date_added`. `field_mapping` would record a column that
   matches no field, and `nested_fields` an unknown member within a cell.
2. `format_detection` scans the second column, and finds that the day comes first.
3. `record_converter` builds a `RowReader` (`columns`) with one parser for each field (`text_values`, `notations`).
4. That reader returns `User(id=7, date_added=date(2026, 3, 25))`.

`json_objects` and `typed_cells` do the same for JSON and for typed cells. An export calls `record_converter` in the
other direction, and `round_trip` checks that the output would load back unchanged.
"""
