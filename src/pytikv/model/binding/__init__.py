"""Let an application's class read and write a table whose stored schema may differ from that class.

- The *stored schema* is the table's definition in the database. A class is *bound* to it once they have been compared.
- The *fit* (`schema.definition.fit`) is the result of that comparison: it pairs the class's fields and indexes with the
  schema's. A field of the schema that the class lacks is *omitted*. Some signatures call the fit `view`.
- A *record* is an object of the class, or an object nested in it. A *body* is a record encoded as JSON, MessagePack or
  protobuf, and its *members* are its name-value pairs. A row has one body in its *main value*, plus one for each
  *field group*, which is a set of fields that is stored under a separate key.
- A field's *stored name* is its name in bodies. It never changes, even if a migration renames the field.
- A field's *stored default* (`missing`) is its value in rows that lack it. Its *fill* is the value that a new row gets
  from a class that omits the field.
- An *arm* is one alternative of a union type. A type that is no union has one arm.
- A *translation* converts members between the class's names and the stored names. Its *fast path* is a `Renaming`,
  which msgspec runs without a loop in Python. The *slow path* handles all other bodies.
- `Rows` is the object that reads and writes the rows of one table, and `Records` describes its class.
- A *write hook* takes part in each write, to enforce one rule.
- A *generated struct* is a class made from the schema, for code that has no class of the application.
- A migration *adopts* a table that existed before it. `finish` is the command that completes a migration once the
  previous release of the application has stopped.

Suppose that a migration has renamed `name` to `title` and added `price`, and that a class has only `id` and `title`:

1. `binding` compares the class with the schema, and creates a `BoundRows` (`rows`).
2. On `put`, `codec` encodes the record, and `translation` renames the member `title` to its stored name `name`.
3. One of the `hooks` copies the omitted `price` from the old row. `constraints` checks types and checks.
4. `encoders` computes the index entries. For an index on `price`, it decodes the row with a class from `structs`.
5. On `get`, the names are translated back, and `validators` checks that no validator has changed an indexed value.

The modules `message*` do the same for protobuf, `recoding` adapts rows that a batch has already encoded, and
`automatic` stores the schema of a table without migrations. `model.rows.bindings` decides when a class is bound.
"""
