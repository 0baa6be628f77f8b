"""The query language: columns, conditions, formulas, aggregates and queries, as immutable values. No I/O.

- A *column* (`columns`) stands for a field, as in `c.age`. Its comparisons return conditions, and its arithmetic
  returns a *formula* (`formulas`).
- A *leaf* (`leaves`) is a condition on one value. `conditions` combines conditions with `&`, `|` and `~`.
- A condition is *resolved* once each chain of `&` or `|` has been flattened into one `AllOf` or `AnyOf`.
- A value is *comparable* in the form that keys use: an enum as its value, and a datetime in UTC.
- A `Read` is a function that returns a field of one row by its name. Conditions and formulas are evaluated with it.
- A *subject* names the field that a condition reads, with its table. A *term* is a field, or a nested or computed
  value such as `c.email.lower()`. A field is *loose* if its values may have several classes, as 1 and 1.0 do.
- A subquery is either *read whole* before the outer query, or *probed* for the values of the outer query's rows.
- A condition with a subquery is *bound* once the subquery's values have replaced it (`subqueries`).

In `users.select(c.age >= 18, city="Oslo")`, the column makes a `Between` leaf. `arguments` checks that leaf, makes a
`OneOf` leaf of the keyword, and puts both into a `Query`. `rules` converts conditions for storage in a schema.
"""
