"""Continuous backup and replication.

`following` watches the source, and `steps` batches its changes. They go to a log (`log_writer`) or to a standby
database (`mirror`).
"""
