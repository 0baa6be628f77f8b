"""Merges an update into a stored body, preserving the bytes of everything that the update does not change.

Another release of the application may have stored members that this class does not have, at any depth. So an update
compares three encodings: the *stored* one, the record *before* the change as this class encodes it, and the record
*after* it. Whatever is the same before and after keeps its stored bytes. Each record also gains the fields that it
lacked, so that a computed default is fixed from then on.

A field that the update *names* is written in full, even where it looks unchanged because the class's code derived it
from other stored values. Only unknown members of its nested records are preserved.

Members of maps are matched by name. A list element is matched if it is unchanged, or if it is a record whose first
field, such as an `id`, is unique in the list. Positions are not used, because a position may now hold a new element.
"""

import typing
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Set
from typing import Any, NamedTuple

import msgspec

from pytikv.model.records.fields import has_records, is_flat
from pytikv.model.records.hints import class_of, is_a, reachable, stored_hints, tag_of

Members = dict[Any, msgspec.Raw]
"""The undecoded members of a map."""


class _Shape(NamedTuple):
    """The stored field names of one record class. `first` is the field that identifies a record within a list."""

    names: frozenset[str]
    first: str


class Merger:
    """Merges updates into the bodies of the class `cls`. `library` is `msgspec.json` or `msgspec.msgpack`.

    `runs_code` means that the class may change what it reads, such as the order of a list.
    """

    def __init__(self, library: Any, cls: type, *, runs_code: bool) -> None:
        self._encode = library.Encoder().encode
        self._decode = library.Decoder(dict[Any, msgspec.Raw] | list[msgspec.Raw]).decode
        self._ints = library.Decoder(int | list[int]).decode
        self._floats = library.Decoder(float | list[float]).decode
        self._shapes: list[_Shape] = []
        self._tags: set[tuple[str, bytes]] = set()
        """The members that tell the classes of a union apart, with their encoded values."""
        self._keeps_order = not runs_code and not any(map(_is_set_of_containers, reachable(cls)))
        """Whether each record within a list is read at its stored position."""
        self._with_records = {name for name, hint in stored_hints(cls).items() if has_records(hint)}
        for arm in reachable(cls):
            names, tags = _names_and_tags(arm)
            if names or tags:
                first = next((name for name in names if name not in tags), "")
                self._shapes.append(_Shape(frozenset([*names, *tags]), first))
            self._tags.update((name, self._encode(tag)) for name, tag in tags.items())

    def members(self, stored: Members, before: Members, after: Members, named: Collection[str] = ()) -> Members:
        """Merge an update into a map, and return the members to write.

        `before` and `after` are the record's encodings around the update. A member that is equal in both keeps its
        `stored` bytes, unless it is among the fields that the update has `named`.
        """
        kept = dict(stored)
        for name in stored.keys() & after.keys() & set(named):
            # Only records can have members of another release.
            if name not in self._with_records and not self._is_same_number(stored[name], after[name]):
                del kept[name]
        return self._members(kept, before, after, named)

    def _members(self, stored: Members, before: Members, after: Members, named: Collection[str]) -> Members:
        merged = dict(after)
        for name, raw in after.items():
            if name in stored and name in before:
                merged[name] = self._value(stored[name], before[name], raw, name in named)
        return merged

    def _value(self, stored: msgspec.Raw, before: msgspec.Raw, after: msgspec.Raw, is_named: bool) -> msgspec.Raw:
        if before == stored:
            return after
        if before == after and (not is_named or self._is_same_number(stored, after)):
            return self._filled(stored, before)
        held, seen, new = map(self._parts, (stored, before, after))
        kinds = {type(held), type(seen), type(new)}
        if kinds == {dict}:
            return msgspec.Raw(self._encode(self._map(held, seen, new, is_named)))
        if kinds == {list}:
            return msgspec.Raw(self._encode(self._list(held, seen, new, is_named)))
        return after

    def _is_same_number(self, stored: msgspec.Raw, new: msgspec.Raw) -> bool:
        """Return True if `stored` has ints that equal the `new` floats. Another release may read only ints."""
        try:
            return bool(self._ints(stored) == self._floats(new))
        except ValueError:
            return False

    def _filled(self, stored: msgspec.Raw, read: msgspec.Raw) -> msgspec.Raw:
        """Return the encoded value `stored`, with the defaults that its nested records lacked.

        `read` is the same value after decoding and encoding again, which has these defaults.
        """
        if stored == read:
            return stored
        held, seen = self._parts(stored), self._parts(read)
        filled: Any = held
        if type(held) is dict and type(seen) is dict:
            filled = {name: self._filled(raw, seen[name]) if name in seen else raw for name, raw in held.items()}
            # The keys of a plain map are no fields.
            if any(seen.keys() <= shape.names for shape in self._shapes):
                filled = seen | filled
        elif type(held) is list and type(seen) is list and len(held) == len(seen):
            filled = list(held)
            for at, element in self._read_as(held, seen).items():
                filled[at] = self._filled(held[at], element)
        return stored if filled == held else msgspec.Raw(self._encode(filled))

    def _read_as(self, stored: list[msgspec.Raw], read: list[msgspec.Raw]) -> dict[int, msgspec.Raw]:
        """Match the elements of the `stored` list with those of `read`, the same list after decoding and encoding.

        The result maps positions in `stored` to elements of `read`. Uncertain matches are left out.
        """
        found = {}
        for at, (held, seen) in enumerate(zip(stored, read, strict=False)):
            # Plain values must agree in any case, since they may be in a set.
            if (self._keeps_order and self._parts(held) is not None) or self._agree(held, seen):
                found[at] = seen
        if len(found) < len(stored):
            held_at, seen_at = self._positions(stored, read)
            for identity in held_at.keys() & seen_at.keys():
                found.setdefault(held_at[identity], read[seen_at[identity]])
        return found

    def _parts(self, raw: msgspec.Raw) -> Any:
        """Split an encoded map or list into its still encoded items. Return None for any other value."""
        try:
            return self._decode(raw)
        except ValueError, TypeError:
            return None

    def _map(self, stored: Members, before: Members, after: Members, is_named: bool) -> Members:
        old_tags, new_tags = self._tags_of(before), self._tags_of(after)
        if old_tags and new_tags and old_tags != new_tags:
            return after
        merged = self._members(stored, before, after, after.keys() if is_named else ())
        # If no class has the names of both sides, a record was replaced by a record of another class.
        names = before.keys() | after.keys()
        if len(names) == max(len(before), len(after)) or any(names <= shape.names for shape in self._shapes):
            unread = stored.keys() - names
            if is_named:
                unread = self._of_other_releases(unread, names)
            merged.update((name, raw) for name, raw in stored.items() if name in unread)
        return merged

    def _of_other_releases(self, unread: set[Any], read: set[Any]) -> set[Any]:
        """Return the keys in `unread` that another release has stored, and that an update must keep.

        `read` has the keys that this release's class encodes for the same map.
        """
        # This is no record, so the class's code has removed or renamed the other keys.
        if read and all(read.isdisjoint(shape.names) for shape in self._shapes):
            return set()
        # A record may omit a field that has its default.
        if classes := [shape.names for shape in self._shapes if read <= shape.names]:
            return unread - frozenset.intersection(*classes)
        return unread

    def _tags_of(self, members: Members) -> set[tuple[str, bytes]]:
        return {(name, tag) for name, tag in self._tags if name in members and bytes(members[name]) == tag}

    def _list(
        self, stored: list[msgspec.Raw], before: list[msgspec.Raw], after: list[msgspec.Raw], is_named: bool
    ) -> list[msgspec.Raw]:
        known: dict[bytes, deque[msgspec.Raw]] = defaultdict(deque)
        for at, seen in self._read_as(stored, before).items():
            known[bytes(seen)].append(self._value(stored[at], seen, seen, is_named))
        merged = [same.popleft() if (same := known.get(bytes(raw))) else raw for raw in after]
        held_at, seen_at, new_at = self._positions(stored, before, after)
        for identity in held_at.keys() & seen_at.keys() & new_at.keys():
            at = new_at[identity]
            merged[at] = self._value(stored[held_at[identity]], before[seen_at[identity]], after[at], is_named)
        return merged

    def _positions(self, stored: list[msgspec.Raw], *own: list[msgspec.Raw]) -> list[dict[frozenset[Any], int]]:
        """For `stored` and each list in `own`, return a dict from each record's identifying field to its index."""
        held, *encoded = (self._maps(elements) for elements in (stored, *own))
        forms = {frozenset(members) for maps in encoded for members in maps.values()}
        # The unknown members of a stored record must not make it look like a class that the list does not have.
        shapes = {shape for names in forms for shape in _closest(self._shapes, names)}
        return [_identified(maps, shapes) for maps in (held, *encoded)]

    def _maps(self, elements: list[msgspec.Raw]) -> dict[int, Members]:
        return {at: parts for at, parts in enumerate(map(self._parts, elements)) if type(parts) is dict}

    def _agree(self, one: msgspec.Raw, other: msgspec.Raw) -> bool:
        """Return True if two values differ at most in members that only one of them has."""
        if one == other:
            return True
        first, second = self._parts(one), self._parts(other)
        if type(first) is dict and type(second) is dict:
            return all(self._agree(first[name], second[name]) for name in first.keys() & second.keys())
        if type(first) is list and type(second) is list:
            return len(first) == len(second) and all(map(self._agree, first, second))
        return False


def _identified(maps: dict[int, Members], shapes: Collection[_Shape]) -> dict[frozenset[Any], int]:
    """Map the identity of each record in a list, which is its first field, to its position. Skip duplicates."""
    firsts = {names: {shape.first for shape in _closest(shapes, names)} for names in set(map(frozenset, maps.values()))}
    identities = {
        at: frozenset((name, bytes(members[name])) for name in firsts[frozenset(members)] & members.keys())
        for at, members in maps.items()
    }
    counts = Counter(identities.values())
    return {identity: at for at, identity in identities.items() if identity and counts[identity] == 1}


def _closest(shapes: Collection[_Shape], names: frozenset[Any]) -> list[_Shape]:
    """Return the record classes in `shapes` that best match a map with the keys `names`.

    The best have most of these keys, and among those the fewest fields.
    """
    likeness = {shape: (len(shape.names & names), -len(shape.names)) for shape in shapes}
    best = max(likeness.values(), default=None)
    return [shape for shape in shapes if likeness[shape] == best]


def _is_set_of_containers(arm: Any) -> bool:
    """Return True if a type is a set whose elements may be stored as maps or lists."""
    return is_a(arm, Set) and not all(map(is_flat, typing.get_args(arm) or [Any]))


def _names_and_tags(arm: Any) -> tuple[list[str], dict[str, Any]]:
    """Return a record class's stored field names, and its union tags: the members with a constant value."""
    hints = stored_hints(arm)
    tags = {
        name: typing.get_args(hint)[0]
        for name, hint in hints.items()
        if typing.get_origin(hint) is typing.Literal and len(typing.get_args(hint)) == 1
    }
    return list(hints), tags | tag_of(class_of(arm))
