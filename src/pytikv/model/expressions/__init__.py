"""The conditions of partial indexes and check constraints, as data that can be stored and evaluated. No I/O.

- An *expression* is a condition on one row. It needs no record class, so every process can evaluate it.
- A *term* is a field or a value derived from it, such as `email.lower()`. A *constant* is a literal value.
- An expression *implies* another if every row that meets the first also meets the second.

For a partial index with the condition `c.age >= 18`:

1. `nodes` represents it as `Comparison(Term("age"), ">=", 18)`.
2. `expression_json` stores that as `[">=", "age", 18]`.
3. On each write, a function from `evaluation.index_test` decides whether the row gets an index entry.
4. A query for `c.age > 30` may use the index, because `evaluation.implies` proves that it has all matching rows.
"""
