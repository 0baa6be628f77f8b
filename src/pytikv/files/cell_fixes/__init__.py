"""Find the cells of a sheet that python-calamine misreads, and what they hold. Each format has a module.

* An error such as `#DIV/0!`, or a formula without a saved result, comes as an empty cell. A load would take that for
  None or for the default of a field.
* A number in a format for codes, such as `00000`, comes without its leading zeros.
* In the formats of Excel, a date before 1900 is a negative number, and comes as a time of day.
* In `.xlsb`, a text with mixed fonts comes as an empty cell, unless it is among the shared strings.
* In `.ods`, a duration that is no time of day comes as a text, and a calculated 08:50 as 08:49:59.999999.
"""
