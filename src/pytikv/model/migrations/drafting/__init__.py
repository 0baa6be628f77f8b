"""How `make` finds the steps that lead from a folder's schemas to the classes, and writes their source. No I/O.

- A *folder* is a sequence of migrations. Its schemas, the result of all their steps, are called *stored* here.
- A *declaration* is the schema of one of the application's classes. Several services may declare the same table.
- A *draft* collects the steps of the next migration. Their *stage* decides their order, and whether they run in
  `before`, ahead of a deployment, or in `after`, when the *old release* has stopped.
- What the classes do not show, such as whether a field was renamed, is a *question*. The user gives the *answer* as an
  argument of `make`.
- A *rule* is an index, a check or a reference. A *record* is the type of a row or of a nested class.

For example, the class `User` has `email` where the folder has `mail`. `union` merges the declarations of the table, and
`differences` compares the result with the stored schema. `field_changes` finds the rename among the `answers`, and adds
a `RenameField` to the `draft`, which becomes the text of the file.
"""
