"""The schemas of tables that no migration owns.

Every table that this version writes has a stored schema. If no migration has created the table, its first write stores
an *automatic schema*, which is that of the writer's class. It is enforced for all writers, like the schema of a
migration. Later classes may add fields with constant defaults, and indexes (`additions`). Any other change needs a
migration, whose `CreateTable` *adopts* the table. Until then, a class with all stored fields counts as the table's
declaration, so it may only read if it lacks a stored rule that deletes data (`Catalog.report_contradiction`). A call
that would change no row stores nothing (`WritePipeline.rows_for`).

A table has no schema yet if it is new, or if pytikv 0.6 or earlier wrote it. Those versions left *legacy metadata*: a
*description* of the class, and notes in the catalog row about other classes that have used the table. Reads never
write, so they use the declared class directly (`declared_catalog`). `legacy` compares that class with the legacy
metadata, and `first_use` stores the schema.

For example, a class gains the field `city = ""`. Its reads use a *provisional schema*, which is the stored one plus
`city`. Its first write stores that schema, and lists `city` in the catalog's `new_fields`. Every writer of `city` then
waits until the leases on the old schema have expired, because a `put` under that schema would erase the field.

In signatures, `own` is the schema of the class, and `TOP` stands for the row itself, as opposed to a nested record.
"""
