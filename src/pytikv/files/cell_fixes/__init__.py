"""Correct the workbook cells that python-calamine misreads, by reading them from the file ourselves.

calamine gets these cells wrong:

* An error such as `#DIV/0!`, or a formula without a saved result, comes as an empty cell. A load would take that for
  None or for the default of a field.
* A number that is formatted as a *code*, such as a postal code with the format `00000`, loses its leading zeros.
* In Excel's file formats, a date before 1900 is a negative number, and comes as a time of day.
* In `.xlsb`, a string with mixed fonts comes as an empty cell, unless it is among the shared strings.
* In `.ods`, a duration that is no time of day comes as a string, and a calculated 08:50 as 08:49:59.999999.

Each file format has a module with two functions. `find` yields the *corrections*: the row, the column and the right
value of each misread cell. `check_extents` rejects sheets that would need too much memory.

For example, cell A2 of an `.xlsx` file holds 2494 with the format `00000`. `xlsx.find` opens the sheet with `package`,
parses the format with `code_formats`, and yields `(1, 0, Code(2494.0, "02494"))`. `values.Corrections` puts that value
into the row that calamine returns.
"""
