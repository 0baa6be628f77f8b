"""Update or delete the rows of a query, in one transaction or in many."""
