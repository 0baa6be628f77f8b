"""Turn a query and a table's declaration into a plan, or refuse the query. No I/O.

`pytikv.model.queries` defines the nouns. For `select(c.day >= 5, shop=7).order_by("day")`:

1. `searches` finds a single value for `shop`, and a range for `day`.
2. `planner` looks up the query's shape. For a new shape, `path_choice` picks the index `(shop, day)`, and
`access_paths` confirms that this index gives the order.
3. `key_ranges` encodes the values into the range from (7, 5) to the end of shop 7. The result is a `QueryPlan`.
4. `optimizer` adds the other candidates for a plan race, and `projection` decides which fields must be read.

`prepared` skips steps 2 and 3 for a repeated equality query. `positions` translates a cursor from one plan to another,
and `aggregate_planner` looks for an index that has all fields of an aggregate.
"""
