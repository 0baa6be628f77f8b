"""The codec of a class under a stored schema: the class's own `Body`, with a `translation` around it. No I/O.

A whole body takes the fast path of `renaming` if that can translate it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from pytikv._interrupts import pass_interrupt
from pytikv._properties import cached_property
from pytikv.model.managed import needs
from pytikv.model.managed.translation import (
    AmbiguousElementError,
    Context,
    Members,
    NoFastPathError,
    RecordTranslation,
    older_names,
)
from pytikv.model.records.bodies import Body, body_of
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.extras import may_have_extras
from pytikv.model.records.renames import resolved
from pytikv.model.schemas.fit import Fit
from pytikv.model.schemas.hints import tag_of
from pytikv.model.schemas.schema import Schema

R = TypeVar("R")
_Names = tuple[str, ...]


class TranslatedBody(Body[R]):
    """Bodies with the stored names of a schema. The arguments `renamed` are always empty."""

    def __init__(self, records: Records[R], schema: Schema, fit: Fit) -> None:
        self.library: Any = msgspec.json if schema.codec == "json" else msgspec.msgpack
        self.split: Callable[[bytes], Members] = self.library.Decoder(dict[str, msgspec.Raw]).decode
        self.join: Callable[[Members], bytes] = self.library.Encoder().encode
        shows_unknown = records.runs_code or may_have_extras(records.cls)
        context = Context(
            self.library, shows_unknown, needs.open_records(records, fit), {}, needs.constant_fields(records)
        )
        self._as_extras = set(needs.shown_as_extras(records, fit))
        self._translation = RecordTranslation(fit.record, context, self._as_extras)
        self._own = body_of(records, schema.codec)
        self._records = records
        self._tag = dict(schema.tag)
        self._older = older_names(schema.record)
        self._stored_names = {one.declared.name: one.stored.stored_name for one in fit.record.fields}
        self._group_of = {field.stored_name: field.group for field in schema.fields.values()}
        self._group_of |= {old: self._group_of[name] for old, name in self._older.items()}
        self._groups = [None, *needs.groups_in_use(fit, schema)]
        self.has_groups = len(self._groups) > 1
        self.translates_reads = needs.translates_reads(records, [fit.record])
        self.translates_writes = needs.translates_writes(records, [fit.record]) or tag_of(records.cls) != self._tag
        self.typed, self.encode_whole = self._own.typed, self._own.encode_whole
        self._shown_quickly: Callable[[bytes], bytes] = self._shown_slowly
        self.written: Callable[[bytes], bytes] = self._written_slowly
        """Returns the stored form of a body that the class has encoded from a whole record."""
        self.reads_back_directly = False
        """Whether `read_back` gives the record that a read of the stored body would."""
        if self.translates_reads:
            self._prepare_reads(fit)
        if self.translates_writes:
            self._prepare_writes(fit)

    def _prepare_reads(self, fit: Fit) -> None:
        records, own = self._records, self._own
        self.typed = self._typed
        is_deep = needs.translates_nested_reads(records, fit)
        with contextlib.suppress(NoFastPathError):
            self._shown_quickly = self._translation.quick_shown(() if is_deep else None).function(self._shown_slowly)
            # The fast path never has to choose among the records of a union.
            self.reads_back_directly = needs.encodes_all_fields(records, fit.record) and own.encode_whole is not None

    def _prepare_writes(self, fit: Fit) -> None:
        if (encode := self._own.encode_whole) is not None:
            self.encode_whole = lambda record: self.written(encode(record))
        is_deep = needs.translates_writes(self._records, needs.nested_in(fit))
        with contextlib.suppress(NoFastPathError):
            renaming = self._translation.quick_written(() if is_deep else None)
            tagged = renaming._replace(added={**self._tag, **renaming.added}, ignored=self._tag.keys())
            self.written = tagged.function(self._written_slowly)

    # --- reading ------------------------------------------------------------------------------------------------------

    def members(self, bodies: Iterable[bytes | None]) -> Members:
        """Return the undecoded members of a row's bodies by their stored names."""
        merged: Members = {}
        for body in filter(None, bodies):
            merged |= resolved(self.split(body), self._older)
        return merged

    def _shown(self, bodies: Iterable[bytes], *, fills: bool = True) -> bytes:
        return self.join(self._translation.shown(self.members(bodies), fills=fills))

    def _shown_slowly(self, body: bytes) -> bytes:
        return self.join(self._translation.shown(self.split(body)))

    def _typed(self, body: bytes) -> R:
        assert self._own.typed is not None
        return self._own.typed(self._shown_quickly(body))

    def decode(self, bodies: list[bytes], renamed: Mapping[str, str]) -> R:
        return self._own.decode([self._shown(bodies)], {})

    def decode_fields(self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]) -> dict[str, Any]:
        return self._own.decode_fields([self._shown(bodies, fills=False)], {}, names)

    def missing_values(self, names: Iterable[str]) -> dict[str, Any]:
        """Return the values that the schema gives some fields in a row that lacks them."""
        return self._own.decode_fields([self._shown(())], {}, names)

    def decode_parts(self, bodies: Sequence[bytes], names: _Names, needed: _Names) -> list[dict[str, Any]] | None:
        if self.translates_reads and not self.has_groups:
            bodies = list(map(self._shown_quickly, bodies))
        elif self.translates_reads:
            # A field that one value lacks may be in another.
            bodies = [self._shown((body,), fills=False) for body in bodies]
        return self._own.decode_parts(bodies, names, needed)

    def stored_part(self, body: bytes, renamed: Mapping[str, str], names: _Names) -> bytes | None:
        return self._own.stored_part(self._shown((body,), fills=False), {}, names)

    def present_name(self, stored: str) -> str:
        """See `Body`. A dropped field gets a name that no field can have."""
        stored = self._older.get(stored, stored)
        return next((name for name, one in self._stored_names.items() if one == stored), f"~{stored}")

    def unreadable_field(self, body: bytes) -> str:
        return self._own.unreadable_field(self._shown((body,)))

    # --- writing ------------------------------------------------------------------------------------------------------

    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        """See `Body`. Only a whole record gets the fills of omitted fields."""
        body = self._own.encode(record, names, is_group)
        if not self.translates_writes:
            return body
        if names is None:
            return self.written(body)
        members = self.split(self.written(body))
        unwanted = {*self._group_of, *self._tag}.difference(map(self._stored_names.get, names), self._as_extras)
        return self.join(
            {name: members[name] for name in sorted(members) if self._older.get(name, name) not in unwanted}
        )

    def read_back(self, record: R) -> tuple[R, bytes]:
        """Return a record as the class decodes its own body, and the stored form of that body."""
        assert self._own.encode_whole is not None
        assert self._own.typed is not None
        body = self._own.encode_whole(record)
        return self._own.typed(body), self.written(body) if self.translates_writes else body

    def _written_slowly(self, body: bytes) -> bytes:
        return self.join(self._tag | self._translation.written(self.split(body)))

    def may_have_omitted(self, body: bytes) -> bool:
        """Tell whether a put must look closer at the only body of the row that it replaces."""
        if self._decode_declared is None:
            return True
        try:
            self._decode_declared(body)
        except msgspec.ValidationError:
            return True
        return False

    @cached_property
    def _decode_declared(self) -> Callable[[bytes], object] | None:
        try:
            return self._translation.only_declared()._replace(ignored=self._tag.keys()).decoder()
        except NoFastPathError:
            return None

    def updated(
        self,
        stored: Sequence[bytes | None],
        before: list[bytes],
        after: list[bytes],
        renamed: Mapping[str, str],
        named: Iterable[str],
    ) -> list[bytes]:
        # A further value has the changes that have made the row readable, but not what the class omits from them.
        held, known, new = map(self.members, (stored[: len(self._groups)], before, after))
        unnamed = known.keys() - {self._stored_names.get(name, name) for name in named}
        unchanged = {name: held[name] for name in unnamed & held.keys() if known[name] == new.get(name)}
        return self.kept(held, new | unchanged)

    def kept(self, old: Members, new: Members) -> list[bytes]:
        """Return the bodies of a row that has the `new` members, and those `old` ones that the class omits."""
        try:
            return self._by_group(self._translation.kept(old, new, keeps_unknown=not self._records.has_extras))
        except AmbiguousElementError as error:
            text = (
                f"has an element with a value in {error.omitted!r}, which the class omits, and this write changes or "
                f"replaces that element, so the value could be lost: write it with a class that has {error.omitted!r}. "
                "To give the value up, first remove the element and all that look like it, in a write of its own. "
                "Elements that each have another value in a field 'id' can always be changed"
            )
            raise self._records.error(text, error.field) from None

    def filled(self, new: Members) -> list[bytes]:
        """Return the bodies of a new row with the fills of omitted fields."""
        return self._by_group(self._translation.with_older_names(new | self._translation.fills))

    def _by_group(self, members: Members) -> list[bytes]:
        if not self.has_groups:
            return [self.join(self._tag | members)]
        parts: dict[str | None, Members] = {group: {} for group in self._groups}
        for name, value in members.items():
            # An adopted row may have a field in its main value that belongs to a group by now.
            parts.get(self._group_of.get(name), parts[None])[name] = value
        return list(map(self.join, parts.values()))


class ManagedCodec(RowCodec[R]):
    """The codec of one class under one schema."""

    def __init__(self, records: Records[R], schema: Schema, fit: Fit) -> None:
        self.translated = body = TranslatedBody(records, schema, fit)
        is_plain = schema.keys == "text"
        super().__init__(
            records, schema.codec, version=schema.version, compress=schema.compress, plain=is_plain, body=body
        )
        self.is_translated = body.translates_reads

    def _read_back(self, record: R) -> tuple[R, bytes]:
        if self.translated.reads_back_directly and type(record) is self._records.cls:
            try:
                return self.translated.read_back(record)
            except Exception:  # the call below raises an error that names the field
                pass_interrupt()
        return super()._read_back(record)

    def version_of(self, value: bytes) -> int:
        """Return the version of the schema. The older versions that adopted rows may have mean nothing any more."""
        return self.version

    def missing_value(self, name: str) -> Any:
        found = self.translated.missing_values((name,))
        return found[name] if found else super().missing_value(name)

    def with_defaults(self, found: dict[str, Any], names: Collection[str]) -> dict[str, Any]:
        """Like that of `RowCodec`, with the missing values of the schema before the defaults of the class."""
        if len(found) < len(names):
            found |= self.translated.missing_values([name for name in names if name not in found])
        return super().with_defaults(found, names)
