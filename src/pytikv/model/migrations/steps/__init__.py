"""The steps that migrations list. Each says how it changes a schema, and `runner` does the work on rows. No I/O.

- A migration has two lists of steps. `apply` runs `before` ahead of a deployment, and `finish` runs `after` when the
  *old release* of the application has stopped. Until then, a step of `after` is *pending*, and the schema *announces*
  it, so that the classes of the *new release* are accepted.
- A later step can *cancel* a pending one, which the database then skips.
- A *data migration* is a step that calls a function: `Backfill` or `Run`.
- A *rule* is an index, a check or a reference. A *stored default* is the value of a field in the rows that lack it.
- A *record* is the type of a row or of a nested class. A *path* is the tuple of names that leads to a nested field.
- A step is *placed* when its folder of migrations is loaded. It then gets the attributes that depend on the steps
  before it, such as the previous type of its field.
- A step's *digest* is a hash that databases store, to detect edits of the step.

For example, `AlterField("user", "age", int)` in `after` narrows `int | None`. Placing it notes the old type. Its method
`announce` gives the schema until `finish`, `enforce` the one under which the rows are checked, and `apply` the result.
"""
