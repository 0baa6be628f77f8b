"""Adapt rows that a batch or a load has encoded before it knew the stored schema, without decoding them. No I/O."""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Any

from pytikv.model.binding.codec import BoundCodec
from pytikv.model.binding.rows import BoundRows
from pytikv.model.records.kinds.pydantic.dropped_keys import may_have_extras
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.new_rows import NewRow, Recoder
from pytikv.model.schema.definition.fit import Fit
from pytikv.model.storage.layout import Entry


def recoder_of(declared: Rows[Any], rows: BoundRows[Any], fit: Fit) -> Recoder | None:
    """Return an object that converts rows encoded by the unbound `declared` into rows of the bound `rows`.

    Return None if the declaration and the schema differ in more than names. The rows must then be encoded again.
    """
    own, encoder = declared.schema, rows.writer.encoder
    if declared.codec.renamed or _traits(declared) != _traits(rows):
        return None
    has_parts = own.groups or any(index.covering for index in own.indexes.values())
    if _translation_of(rows) and (has_parts or may_have_extras(declared.records.cls)):
        return None
    stored = {name: dataclasses.replace(own.indexes[mine], name=name) for mine, name in fit.indexes.items()}
    # An indirect encoder replaces all entries anyway.
    if encoder.is_direct and (stored != encoder.schema.indexes or len(stored) < len(own.indexes)):
        return None
    return _Renaming(declared, rows, fit)


def _translation_of(rows: BoundRows[Any]) -> Callable[[bytes], bytes] | None:
    """Return the function that gives a body its stored names, or None if the class writes these itself."""
    codec = rows.bound_codec
    if isinstance(codec, BoundCodec) and codec.translated.translates_writes:
        return codec.translated.written
    return None


def _traits(rows: Rows[Any]) -> object:
    revision = rows.writer.revisions and rows.writer.revisions.field
    groups = {group: set(fields) for group, fields in rows.schema.groups.items()}
    return rows.codec.version, rows.codec.compresses, groups, revision, rows.schema.expires


class _Renaming(Recoder):
    """Renames the members and the index entries of encoded rows to their stored names."""

    def __init__(self, declared: Rows[Any], rows: BoundRows[Any], fit: Fit) -> None:
        self.source = declared.writer.encoder
        self._codec = rows.bound_codec
        self._written = _translation_of(rows)
        head_of = declared.schema.place.index_head
        self._moved = {
            own: (name, head_of(name), len(head_of(own))) for own, name in fit.indexes.items() if own != name
        }
        """For each index that is stored under another name: that name, its key prefix, and the old prefix's length."""
        # An indirect encoder changes the rows that it gets, and a batch may have to write its own again.
        self.changes_rows = bool(self._moved) or bool(self._written) or not rows.writer.encoder.is_direct

    def _value(self, value: bytes) -> bytes:
        codec = self._codec
        assert self._written is not None
        if codec.compresses:
            return codec.framed(self._written(codec.unframed(value)), codec.version)
        return codec.head + self._written(value.removeprefix(codec.head))

    def values(self, values: Sequence[bytes]) -> Sequence[bytes]:
        return list(map(self._value, values)) if self._written else values

    def entry_keys(self, index: str, keys: Sequence[bytes]) -> Sequence[bytes]:
        if index not in self._moved:
            return keys
        _, head, size = self._moved[index]
        return [head + key[size:] for key in keys]

    def row(self, new: NewRow[Any]) -> NewRow[Any]:
        new = new.copy()
        if self._written:
            new.puts[new.row_key] = self._value(new.puts[new.row_key])
        if self._moved:
            for entry in new.entries:
                new.puts.pop(entry.key, None)
            new.entries = list(map(self._entry, new.entries))
            new.puts.update((entry.key, entry.value) for entry in new.entries)
        return new

    def _entry(self, entry: Entry) -> Entry:
        if entry.index_name not in self._moved:
            return entry
        name, head, size = self._moved[entry.index_name]
        return Entry(head + entry.key[size:], entry.value, name, entry.values, entry.is_exclusive)
