"""Rename the members of a JSON body without parsing it. No I/O.

JSON escapes each quote within a text, so the bytes `"name":` can only be the end of a key. If all keys of a class are
names of fields, and a renamed one means the same in each record, replacing these bytes is a whole translation.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from typing import TypeVar

import msgspec

R = TypeVar("R")


def replaceable(names: Collection[tuple[str, str]]) -> dict[str, str] | None:
    """Return the renames among the pairs of a class's name and a stored name, or None if one could hit another key.

    >>> replaceable({("id", "id"), ("email", "mail")})
    {'email': 'mail'}
    >>> replaceable({("mail", "mail"), ("email", "mail")})
    """
    used = [name for pair in set(names) for name in pair]
    renames = {own: stored for own, stored in sorted(names) if own != stored}
    if not all(re.fullmatch(r"[\w~-]+", name, re.ASCII) for name in used):
        return None
    if any(used.count(name) > 1 for pair in renames.items() for name in pair):
        return None
    return renames


def writer(renames: Mapping[str, str]) -> Callable[[bytes], bytes]:
    """Return a function that gives the stored names to a body that the class has encoded."""
    keys = [(f'"{own}":'.encode(), f'"{stored}":'.encode()) for own, stored in renames.items()]

    def write(body: bytes) -> bytes:
        for own, stored in keys:
            body = body.replace(own, stored)
        return body

    return write


def reader(
    renames: Mapping[str, str], decode: Callable[[bytes], R], otherwise: Callable[[bytes], R]
) -> Callable[[bytes], R]:
    """Return a function that decodes a stored body under the class's names. It leaves all doubts to `otherwise`."""
    texts = [(f'"{own}"'.encode(), f'"{stored}"'.encode()) for own, stored in renames.items()]
    keys = [(own, stored, own + b":", stored + b":") for own, stored in texts]

    def read(body: bytes) -> R:
        shown = bytes(body)
        for own, stored, own_key, stored_key in keys:
            # A dropped field may have had the class's name.
            if shown.find(own) >= 0:
                return otherwise(body)
            shown = shown.replace(stored_key, own_key)
            # Another program may have put a space before the colon.
            if shown.find(stored) >= 0:
                return otherwise(body)
        try:
            return decode(shown)
        except (ValueError, msgspec.ValidationError):
            # The row may lack a field for which only the schema has a value.
            return otherwise(body)

    return read
