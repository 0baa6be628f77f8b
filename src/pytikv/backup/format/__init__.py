"""Encodes and decodes the files of a backup, without I/O: `parts`, `manifests` and `logs`."""
