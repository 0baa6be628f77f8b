"""The decisions of backups, restores and copies, as functions without I/O.

They take a request and *facts*, which are observations of the backup and the target. They return a plan, or raise an
error before anything has changed.
"""
