"""Read a table without its class, from the metadata in the database. The rows are dicts, and are read-only.

- A *description* (`schema.definition.description`) lists a table's fields with their JSON Schema types. It is made from
  the stored schema, or pytikv 0.6 or earlier has stored it. Without either, it is guessed from a sample of rows.
- The *catalog row* has the states of the indexes, and their *forms*, which say how their keys are built.
- A *body* is a row's encoded value, and its *members* are its name-value pairs. A row may have members that are no
  fields.
- An *arm* is one alternative of a union type.

To reflect the table `user`:

1. `finding` reads the catalog row and the schema, and returns a `Reflection`. `from_schema` converts the schema to a
description.
2. `rows` builds the `Rows` object from it, so that gets and queries run as for a declared table.
3. `dicts` decodes each row to a dict, and `typed_values` converts values such as dates to their described types.
   The rows of a protobuf table stay `messages` of a generated class until the application gets them.
"""
