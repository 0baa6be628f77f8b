"""What a program writes: columns, conditions, formulas, aggregates and queries, all as immutable values."""
