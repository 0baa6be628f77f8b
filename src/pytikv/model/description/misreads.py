"""Decide whether a declaration would misread the rows of a stored description. No I/O."""

from __future__ import annotations

from pytikv.model.description.value import Description

__all__ = ["misread"]


def misread(stored: Description, declared: Description) -> str:
    """Return why a program with the `declared` description would misread the rows, or an empty text."""
    if stored.shards != declared.shards:
        return f"shards: {stored.shards or 'none'}, now {declared.shards or 'none'}"
    return ""
