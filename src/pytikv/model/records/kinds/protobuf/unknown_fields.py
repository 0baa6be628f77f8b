"""Finds what a parsed message holds beside the fields of its class: unknown fields and extensions."""

from __future__ import annotations

import copy
import functools
from collections.abc import Iterator
from typing import Any

from pytikv.model.records.kinds.protobuf.descriptors import entry_of, is_repeated


def has_unknown(message: Any) -> bool:
    """Return True if a message has unknown fields, at any depth."""
    known = copy.copy(message)
    known.DiscardUnknownFields()
    return len(known.SerializePartialToString()) < len(message.SerializePartialToString())


def nested_messages(message: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Yield `message` and each message within it, with the descriptors of the fields that lead there."""
    yield path, message
    for field, value in message.ListFields():
        entry = entry_of(field)
        if (entry[1] if entry else field).message_type is not None:
            for one in value.values() if entry else value if is_repeated(field) else [value]:
                yield from nested_messages(one, (*path, field))


@functools.lru_cache(1024)
def reachable_messages(described: Any) -> frozenset[Any]:
    """Return the descriptor of a message, and those of all messages that it can contain."""
    found, waiting = {described}, [described]
    while waiting:
        new = {field.message_type for field in waiting.pop().fields} - found - {None}
        found |= new
        waiting += new
    return frozenset(found)
