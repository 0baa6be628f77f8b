"""The schemas of tables: `definition` has a schema as a value, and `catalog` has what the database stores about it."""
