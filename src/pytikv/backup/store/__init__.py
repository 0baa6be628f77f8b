"""All access to the source and target databases.

`stores` connects, `reader` scans a source, and `writer` controls a restore or copy into a target. `passes` runs the
work of all three as jobs.
"""
