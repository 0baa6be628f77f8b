"""Finds what a parsed message holds beside the fields of its class: unknown fields and extensions."""

import copy
import functools
from collections.abc import Iterator
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet

from pytikv.model.records.kinds.protobuf.descriptors import entry_of, reachable_messages


def unknown_fields(message: Any) -> list[Any]:
    """Return the unknown fields of a message itself."""
    found: Any = UnknownFieldSet(message)
    return list(found)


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
            for one in value.values() if entry else value if field.is_repeated else [value]:
                yield from nested_messages(one, (*path, field))


def lost_extension(record: Any, *, keeps_known: bool) -> tuple[str, str] | None:
    """If an export would lose an extension within `record`, return the field that holds it, and the reason.

    `keeps_known` says that the format has a place for the extensions whose definition is imported.
    """
    for path, message in nested_messages(record) if _is_extendable(record.DESCRIPTOR) else ():
        name = path[0].name if path and not path[0].is_extension else ""
        for field, _ in () if keeps_known else message.ListFields():
            if field.is_extension:
                return name, f"it has the extension {field.full_name}: use the format jsonl"
        for number in (one.field_number for one in unknown_fields(message)):
            if any(start <= number < end for start, end in message.DESCRIPTOR.extension_ranges):
                return name, f"it has an unknown extension with the number {number}: import the module that defines it"
    return None


@functools.lru_cache(1024)
def _is_extendable(described: Any) -> bool:
    return any(one.extension_ranges for one in reachable_messages(described))
