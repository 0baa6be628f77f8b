"""Turn a query and a table's declaration into a plan, or refuse the query. No I/O."""
