"""Watches: the committed changes of a key range, from TiKV's change-data-capture service."""
