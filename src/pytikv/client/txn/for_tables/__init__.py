"""The interface that tables, jobs and backups use beyond the public methods of transactions.

`access` wraps private attributes in functions. `parallel_reads` runs the scans of one query concurrently, `lending`
shares one transaction among the functions of a group commit, and `barrier` protects a long read from GC.
"""
