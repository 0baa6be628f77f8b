"""The schemas of tables that no migration owns.

Every table that this version writes has a stored schema. If no migration has created the table, its first write stores
an *automatic schema*, which is that of the writer's class. It binds all writers like the schema of a migration. Later
classes may add fields with constant defaults, and indexes (`additions`). Any other change needs a migration, whose
`CreateTable` takes the schema over.

An *unstored* table has no schema yet: it is new, or an earlier version of pytikv wrote it. Reads never write, so they
use the declared class directly (`declared_catalog`). `earlier` compares that class with what the earlier version has
recorded, and `first_use` stores the schema.

For example, a class gains the field `city = ""`. Its reads use a *provisional schema*, which is the stored one plus
`city`. Its first write stores that schema, and lists `city` in the catalog's `new_fields`. Every writer of `city` then
waits until the leases on the old schema have ended, because a `put` under that schema would erase the field.
"""
