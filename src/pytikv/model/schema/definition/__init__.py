"""The schema of a table as an immutable value: how it is derived, compared, stored and printed. No I/O.

- A `StoredSchema` has a table's fields, key and *rules*: its indexes, checks, foreign keys and options. The *declared*
  schema is derived from a class, and the *stored* schema is the one in the database.
- A *type* is a JSON Schema. An *arm*, or alternative, is one member of a union; any other type is its own only arm. Its
  *kind* says how it is stored, such as `int`, `list` or `record`. Its *limits* are constraints such as `ge=0`.
- A *record* is a set of fields: the row itself, or a nested class. A *tag* is a field with only one allowed value.
- A field's *stored name* is its name in encoded rows, and never changes. Its *stored default* (`missing`) is its value
  in rows that lack it.
- A *path* names a nested field, such as `("address", "zip")`. A *scope* maps names to the enclosing records.
- A migration consists of *steps*, and runs in two phases. `apply` *announces* a restriction, so that new classes may
  declare it, and `finish` enforces it after the old release has stopped.
- A *fit* pairs the fields and indexes of a declared schema with those of the stored schema.
- A *description* is the older, simpler form of a schema. pytikv 0.6 and earlier stored it, and reflection uses it.

For a class with the field `tags: list[str] | None`:

1. `declared` builds the schema (`schema`, `fields`). `hints` translates the annotation to a type (`types`) with the two
arms `{"type": "array", "items": {"type": "string"}}` and `{"type": "null"}`. `messages` does so for protobuf.
2. `evolution` checks that the schema is consistent, and `stored_form` encodes it as JSON.
3. If a later class declares `tags: list[int]`, `fit` refuses it, because `subtypes` finds a conflict.
4. `text` and `source` print both types as Python, for the error message and for generated migrations.
"""
