"""All access to the files of a backup.

`folders` hides the file system (`connections`, `s3`). A backup writes through `claims`, `chains` and `ledger`, and a
restore reads through `archives`, `log_reader` and `overlays`.
"""
