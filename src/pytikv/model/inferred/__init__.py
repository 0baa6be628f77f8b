"""All that only tables without migrations need: it infers who owns a table, and what a change of its class means.

Reads and writes come here through `catalog.rules.Rules`, and only when a table turns out not to be managed. The rules
in this package are complete. New kinds of change belong in `model.migrations`.
"""
