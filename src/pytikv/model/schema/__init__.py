"""The schema of a table: its fields, key, indexes and constraints, independent of any Python class.

- `definition` has the schema as a value, its stored JSON form, and the rules for comparing two schemas. No I/O.
- `catalog` stores the schema and the state of each index in the database, and lets processes cache them safely.

`pytikv.model.binding` connects an application's class to a stored schema.
"""
