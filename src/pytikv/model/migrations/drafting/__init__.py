"""How `make` finds the steps that lead from a folder's schemas to the classes, and writes their source. No I/O.

A *draft* collects the steps of the next migration. `differences` compares the tables and their rules, and
`field_changes` their fields. What the classes do not show, such as whether a field was renamed, is a *question*, for
which the user passes one of the `answers`.
"""
