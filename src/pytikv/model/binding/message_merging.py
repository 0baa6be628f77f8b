"""Preserve the fields of a stored protobuf message that a class lacks, and remove the dropped ones. No I/O.

A field is *unknown* to a class if the class lacks its number. The schema may have it, or an application in another
language may have written it. A write replaces only the known fields. The unknown ones come from the stored message,
even if the record has an older copy of them. The same holds within nested messages, however they are framed, and the
values of maps.

An element of a repeated field has no identity. If it was read from the table, it still carries its unknown fields. Any
other element gets those of the stored element that has the same `id`, or the same known fields.
"""

import collections
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from pytikv.model.records import wire
from pytikv.model.records.kinds.protobuf.descriptors import entry_of
from pytikv.model.records.wire import WireField, WireFields
from pytikv.model.schema.definition.fields import Record, number_in, records_in
from pytikv.model.schema.definition.fit import RecordFit
from pytikv.model.schema.definition.types import arms_within, kind_of, record_name
from pytikv.model.schema.definition.wire_types import value_arm


class LostElementError(Exception):
    """A write replaces an element of the repeated `field`, and the element's unknown fields would be lost."""

    def __init__(self, field: str) -> None:
        super().__init__(field)
        self.field = field


class _Nested(NamedTuple):
    name: str
    kind: str
    """Whether the field is a record, a list or a dict."""
    merger: Merger
    is_group: bool
    """Whether tags enclose each message, as in a group of proto2 or with the delimited encoding of editions."""


class Merger:
    """Copies the unknown fields of a stored message into its replacement. Methods raise ValueError for damaged bytes.

    `fit` is None for a message that the schema has only as bytes, such as a group. `built` has the mergers that exist
    so far, because a message may contain itself.
    """

    def __init__(self, fit: RecordFit | None, descriptor: Any, built: dict[object, Merger]) -> None:
        built[fit or descriptor] = self
        self._fit = fit
        self._descriptor = descriptor
        self._built = built
        self._known = {field.number for field in descriptor.fields}
        self._extensions = [range(start, end) for start, end in descriptor.extension_ranges]
        stored = Record("", {}) if fit is None else fit.stored
        self._dropped = {number_in(one.stored_name) for one in stored.dropped}
        self._oneofs = {field.number: field.oneof for field in stored.fields.values() if field.oneof}
        identifier = descriptor.fields_by_name.get("id") if fit is None else stored.fields.get("id")
        self._id = identifier.number if identifier and identifier.number in self._known else 0

    @cached_property
    def _nested(self) -> dict[int, _Nested]:
        fits = {own.number: one for own, _, records in (self._fit.fields if self._fit else ()) for one in records}
        found = {}
        for field in self._descriptor.fields:
            entry, fit = entry_of(field), fits.get(field.number)
            if (inner := (entry[1] if entry else field).message_type) is not None:
                kind = "dict" if entry else "list" if field.is_repeated else "record"
                merger = self._built.get(fit or inner) or Merger(fit, inner, self._built)
                found[field.number] = _Nested(field.name, kind, merger, field.type == field.TYPE_GROUP)
        return found

    def merged(self, old: bytes | None, new: bytes) -> WireFields:
        """Return the fields of the message `new`, plus the fields of the stored message `old` that the class lacks.

        `old` is None for a new row. Raises LostElementError if such fields of a list element would be lost.
        """
        fields = wire.split(new)
        stored = wire.split(old or b"")
        if old is not None:
            own = {number: one for number, one in fields.items() if self._is_own(number)}
            fields = {number: one for number, one in stored.items() if number not in self._known} | own
        # Setting one member of a oneof clears the others.
        chosen = {self._oneofs.get(number) for number in fields if number in self._known} - {None}
        cleared = {number for number, oneof in self._oneofs.items() if oneof in chosen} - self._known
        for number in self._dropped | cleared:
            fields.pop(number, None)
        for number in fields.keys() & self._nested.keys():
            fields[number] = self._merged_field(number, stored.get(number, []), fields[number])
        return fields

    def _is_own(self, number: int) -> bool:
        return number in self._known or any(number in one for one in self._extensions)

    def body(self, old: bytes | None, new: bytes) -> bytes:
        """Return the serialized message `new`, extended with the fields of `old` that the class lacks."""
        fields = self.merged(old, new)
        if self._fit is not None:
            return wire.join(fields)
        # No schema says which unknown fields share a oneof with a known one. Parsers take the last member.
        unknown = {number: fields.pop(number) for number in fields.keys() - self._known}
        return wire.join(unknown) + wire.join(fields)

    def _merged_field(self, number: int, old: Sequence[WireField], new: Sequence[WireField]) -> list[WireField]:
        name, kind, merger, is_group = self._nested[number]
        # Parsers take a value of another wire type for an unknown field.
        before, after = ([one.payload or b"" for one in each if one.holds_message(is_group)] for each in (old, new))
        others = [one for one in new if not one.holds_message(is_group)]
        try:
            if kind == "dict":
                payloads = merger.entries(before, after)
            elif kind == "list":
                payloads = merger.elements(before, after)
            else:
                payloads = [merger.body(b"".join(before) if before else None, one) for one in after]
        except LostElementError:
            raise LostElementError(name) from None
        return [*(wire.nested(number, one, is_group=is_group) for one in payloads), *others]

    def entries(self, old: Sequence[bytes], new: Sequence[bytes]) -> list[bytes]:
        """Return the `new` entries of a map of messages, each merged with the `old` entry that has the same key."""
        stored = {_key_of(entry): wire.merged_payload(entry.get(2, ())) for entry in map(wire.split, old)}
        found = []
        for entry in map(wire.split, new):
            value = self.body(stored.get(_key_of(entry)), wire.merged_payload(entry.get(2, ())))
            found.append(wire.join(entry | {2: [wire.nested(2, value)]}))
        return found

    def elements(self, old: Sequence[bytes], new: Sequence[bytes]) -> list[bytes]:
        """Return the `new` elements of a repeated field, merged with their `old` versions. Raises LostElementError."""
        stored, given = ([self.body(None, one) for one in each] for each in (old, new))
        sources: dict[int, bytes] = {}
        left = dict(enumerate(stored))
        for identity in (bytes, self._id_of, self.known_part):
            _match(identity, given, left, sources)
        unmatched = [one for at, one in enumerate(given) if at not in sources]
        if any(self.known_part(one) == one for one in unmatched):
            # An edited element accounts for the stored one whose unknown fields it still has.
            brought = collections.Counter(map(self.unknown_part, unmatched))
            lost = collections.Counter(map(self.unknown_part, left.values())) - brought
            if any(lost):
                raise LostElementError("")
        return [self.body(sources[at], one) if at in sources else one for at, one in enumerate(given)]

    def _id_of(self, element: bytes) -> bytes:
        return b"".join(one.raw for one in wire.split(element).get(self._id, ()))

    def known_part(self, element: bytes) -> bytes:
        """Return the serialized message `element` without the fields that the class lacks, at any depth."""
        fields = {number: one for number, one in wire.split(element).items() if self._is_own(number)}
        for number in fields.keys() & self._nested.keys():
            _, kind, merger, _ = self._nested[number]
            fields[number] = _changed(number, kind, fields[number], merger.known_part)
        return wire.join(fields)

    def unknown_part(self, element: bytes) -> bytes:
        """Return the bytes of the fields of the message `element` that the class lacks, at any depth."""
        found = []
        for number, occurrences in sorted(wire.split(element).items()):
            if number in self._nested:
                _, kind, merger, _ = self._nested[number]
                found += [merger.unknown_part(_message_in(kind, one)) for one in occurrences]
            elif not self._is_own(number):
                found += [one.raw for one in occurrences]
        return b"".join(found)


def _match(
    identity: Callable[[bytes], bytes], given: Sequence[bytes], left: dict[int, bytes], sources: dict[int, bytes]
) -> None:
    """Pair each unmatched element of `given` with a stored element of `left` that has the same `identity`.

    A paired element moves from `left` to `sources`, under the position of the given element.
    """
    waiting = collections.defaultdict[bytes, collections.deque[int]](collections.deque)
    for at, element in left.items():
        waiting[identity(element)].append(at)
    for at, element in enumerate(given):
        if at in sources:
            continue
        key = identity(element)
        # An element without an id has an empty one, which says nothing. An empty element does equal another.
        if (key or not element) and waiting[key]:
            sources[at] = left.pop(waiting[key].popleft())


def _key_of(entry: WireFields) -> bytes:
    """Return the key of a map entry. Writers may leave out a key that is zero or empty."""
    return b"".join(one.raw[1:] for one in entry.get(1, ())[-1:]).rstrip(b"\0")


def _message_in(kind: str, occurrence: WireField) -> bytes:
    payload = occurrence.payload or b""
    return wire.merged_payload(wire.split(payload).get(2, ())) if kind == "dict" else payload


def _changed(
    number: int, kind: str, occurrences: Sequence[WireField], change: Callable[[bytes], bytes]
) -> list[WireField]:
    """Apply `change` to each message in the `occurrences` of a field. An unchanged message keeps its bytes."""
    found = []
    for one in occurrences:
        old = _message_in(kind, one)
        new = change(old)
        if new == old:
            found.append(one)
        elif kind == "dict":
            entry = wire.split(one.payload or b"") | {2: [wire.nested(2, new)]}
            found.append(wire.nested(number, wire.join(entry)))
        else:
            found.append(wire.nested(number, new, is_group=one.is_group))
    return found


# --- dropped fields ---------------------------------------------------------------------------------------------------


def has_dropped(record: Record) -> bool:
    """Return True if a migration has dropped a field of `record` or of a record nested in it."""
    nested = (inner for field in record.fields.values() for inner in records_in(field.type))
    return bool(record.dropped) or any(map(has_dropped, nested))


class Purger:
    """Removes the dropped fields from the messages of a record, at any depth, without a class.

    `around` has the purgers of the enclosing records by their names.
    """

    def __init__(self, record: Record, around: dict[str, Purger]) -> None:
        around = {**around, record.name: self}
        self._dropped = {number_in(one.stored_name) for one in record.dropped}
        self._nested: dict[int, tuple[str, Purger]] = {}
        for field in record.fields.values():
            for arm in arms_within(field.type):
                if kind_of(arm) == "record":
                    inner = around[record_name(arm)] if "$ref" in arm else Purger(Record.of(arm), around)
                    self._nested[field.number] = (kind_of(value_arm(field.type)), inner)

    def __call__(self, body: bytes) -> bytes:
        """Return `body` without its dropped fields, if it has any. Raises ValueError for damaged bytes."""
        stored = wire.split(body)
        kept = {number: one for number, one in stored.items() if number not in self._dropped}
        for number in kept.keys() & self._nested.keys():
            kind, inner = self._nested[number]
            kept[number] = _changed(number, kind, kept[number], inner)
        return body if kept == stored else wire.join(kept)
