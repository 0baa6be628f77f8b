"""Turn a query and a table's declaration into a plan, or refuse the query. No I/O.

`pytikv.model.queries` defines all nouns. These matter most here:

- A *search* is what an index can look up for one field. The conditions that no search covers are *filters*.
- An *access path* is the table's key or an index. Its *parts* are its fields, each with a direction.
- The *shape* of a query is the query without its values. The *fixed plan* is the plan that is preferred for a shape
  without looking at the data. A *plan race* runs other *candidates* beside it to find the cheapest.
- A *union* finds the rows of `a | b`, with one *arm* for each alternative.
- A subquery is either *read whole* before the outer query, or *probed* for the values of the outer query's rows.
- A *point* is a key range with a single key. *Ties* are rows that are equal in the query's order.
- An index *over elements* has an entry for each item of a list. A table with *text keys* stores its keys as strings,
  which need not sort like their values. A field is *loose* if its values may have several classes, as 1 and 1.0 do.
- A *position* is a stored key without its table and index prefix. A *rank* is a row's sort key in the query's order. A
  *mark* has the field values of the last row of a page, from which the next page continues.

For `select(c.day >= 5, shop=7).order_by("day")`:

1. `searches` finds a single value for `shop`, and a range for `day`.
2. `planner` looks up the query's shape. For a new shape, `path_choice` picks the index `(shop, day)`, and
`access_paths` confirms that this index gives the order.
3. `key_ranges` encodes the values into the range from (7, 5) to the end of shop 7. The result is a `QueryPlan`.
4. `optimizer` adds the other candidates for a plan race, and `projection` decides which fields must be read.

`prepared` skips steps 2 and 3 for a repeated equality query. `positions` translates a cursor from one plan to another,
and `aggregate_planner` looks for an index that has all fields of an aggregate.
"""
