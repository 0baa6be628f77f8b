"""The codec of a class under a stored schema: the class's own encoding, plus a translation. No I/O.

A complete body takes the fast path of `translation` where possible.
"""

import contextlib
import enum
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from pytikv._support.interrupts import pass_interrupt
from pytikv.model.binding.translation import (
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
from pytikv.model.records.fields import Field as ClassField
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import class_of, reachable, tag_of
from pytikv.model.records.kinds.pydantic.dropped_keys import may_have_extras
from pytikv.model.records.kinds.pydantic.schemas import settings_of
from pytikv.model.records.libraries import library_of
from pytikv.model.records.renames import resolved
from pytikv.model.schema.definition.field_types import LIMITS
from pytikv.model.schema.definition.fields import Field
from pytikv.model.schema.definition.fit import FieldFit, Fit, RecordFit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.schema.definition.types import ANY, arms_within, kind_of

_Names = tuple[str, ...]


class TranslatedBody[R](Body[R]):
    """Encodes and decodes the records of a class under the schema's stored names.

    `own` is the class's untranslated `Body`. The methods ignore their argument `renamed`, because the schema has the
    former names of the fields.
    """

    def __init__(self, records: Records[R], schema: StoredSchema, fit: Fit, own: Body[R]) -> None:
        self.library: Any = msgspec.json if schema.codec == "json" else msgspec.msgpack
        self.split: Callable[[bytes], Members] = self.library.Decoder(dict[str, msgspec.Raw]).decode
        self.join: Callable[[Members], bytes] = self.library.Encoder().encode
        shows_unknown = records.runs_code or may_have_extras(records.cls)
        self._defaults = defaults = _defaults_of(records)
        context = Context(self.library, shows_unknown, open_records(records, fit), {}, defaults.constant)
        self._as_extras = set(shown_as_extras(records, fit))
        self._translation = RecordTranslation(fit.record, context, self._as_extras)
        self._own = own
        self._records = records
        self._tag = dict(schema.tag)
        self._older = older_names(schema.record)
        self._stored_names = {one.declared.name: one.stored.stored_name for one in fit.record.fields}
        self._group_of = {field.stored_name: field.group for field in schema.fields.values()}
        self._group_of |= {old: self._group_of[name] for old, name in self._older.items()}
        self._groups = [None, *groups_in_use(fit, schema)]
        self.has_groups = len(self._groups) > 1
        self.translates_reads = translates_reads(records, defaults, [fit.record])
        self.translates_writes = translates_writes(records, defaults, [fit.record]) or tag_of(records.cls) != self._tag
        self.typed, self.encode_whole = self._own.typed, self._own.encode_whole
        self._shown_quickly: Callable[[bytes], bytes] = self._shown_slowly
        self.written: Callable[[bytes], bytes] = self._written_slowly
        """Converts a body that the class has encoded from a whole record to its stored form."""
        self.reads_back_directly = False
        """Whether the class can decode its own untranslated body, and get the same record as from the stored body."""
        if self.translates_reads:
            self._prepare_reads(fit)
        if self.translates_writes:
            self._prepare_writes(fit)

    def _prepare_reads(self, fit: Fit) -> None:
        records, defaults, own = self._records, self._defaults, self._own
        self.typed = self._typed
        is_deep = translates_nested_reads(records, defaults, fit)
        with contextlib.suppress(NoFastPathError):
            self._shown_quickly = self._translation.quick_shown(() if is_deep else None).function(self._shown_slowly)
            # The fast path never has to choose among the records of a union.
            is_complete = encodes_all_fields(records, defaults, fit.record)
            self.reads_back_directly = is_complete and own.encode_whole is not None

    def _prepare_writes(self, fit: Fit) -> None:
        if (encode := self._own.encode_whole) is not None:
            self.encode_whole = lambda record: self.written(encode(record))
        is_deep = translates_writes(self._records, self._defaults, nested_in(fit))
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
        """Return the stored defaults of the fields `names`, decoded as the class's types."""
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
        """Return the class's name for the member `stored`, or `~` and that name if the class has no such field."""
        stored = self._older.get(stored, stored)
        return next((name for name, one in self._stored_names.items() if one == stored), f"~{stored}")

    def unreadable_field(self, body: bytes) -> str:
        return self._own.unreadable_field(self._shown((body,)))

    # --- writing ------------------------------------------------------------------------------------------------------

    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        """Encode the fields `names` of `record`, or if that is None, all fields plus the fills of omitted ones."""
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
        """Encode `record`. Return the record that this body decodes to, and the body's stored form."""
        assert self._own.encode_whole is not None
        assert self._own.typed is not None
        body = self._own.encode_whole(record)
        return self._own.typed(body), self.written(body) if self.translates_writes else body

    def _written_slowly(self, body: bytes) -> bytes:
        return self.join(self._tag | self._translation.written(self.split(body)))

    def may_have_omitted(self, body: bytes) -> bool:
        """Return False if the stored `body` has only members that the class declares, so a put can overwrite it."""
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
        # An additional value in `stored` has the changes that made the row readable, but not the fields that the class
        # omits.
        held, known, new = map(self.members, (stored[: len(self._groups)], before, after))
        unnamed = known.keys() - {self._stored_names.get(name, name) for name in named}
        unchanged = {name: held[name] for name in unnamed & held.keys() if known[name] == new.get(name)}
        return self.kept(held, new | unchanged)

    def kept(self, old: Members, new: Members) -> list[bytes]:
        """Return the bodies of a row that has the `new` members, plus the `old` members that the class omits."""
        try:
            return self._by_group(self._translation.kept(old, new, keeps_unknown=not self._records.has_extras))
        except AmbiguousElementError as error:
            text = (
                f"has an element with a value in {error.omitted!r}, which the class omits, and this write changes or "
                f"replaces that element, so the value could be lost: write it with a class that has {error.omitted!r}. "
                "To discard the value, first remove the element and all equal ones in a separate write. "
                "Elements with distinct values in a field 'id' can always be changed"
            )
            raise self._records.error(text, error.field) from None

    def filled(self, new: Members) -> list[bytes]:
        """Return the bodies of a new row: the members `new`, plus the fills of the omitted fields."""
        return self._by_group(self._translation.with_older_names(new | self._translation.fills))

    def _by_group(self, members: Members) -> list[bytes]:
        if not self.has_groups:
            return [self.join(self._tag | members)]
        parts: dict[str | None, Members] = {group: {} for group in self._groups}
        for name, value in members.items():
            # An adopted row may have a field in its main value that belongs to a group by now.
            parts.get(self._group_of.get(name), parts[None])[name] = value
        return list(map(self.join, parts.values()))


class BoundCodec[R](RowCodec[R]):
    """The JSON or MessagePack codec of one class under one stored schema.

    `own` is the class's untranslated `Body`, if the caller already has one.
    """

    def __init__(self, records: Records[R], schema: StoredSchema, fit: Fit, own: Body[R] | None = None) -> None:
        self.translated = body = TranslatedBody(records, schema, fit, own or body_of(records, schema.codec))
        is_plain = schema.keys == "text"
        super().__init__(
            records, schema.codec, version=schema.version, compress=schema.compress, plain=is_plain, body=body
        )
        self.is_translated = body.translates_reads

    def _round_trip(self, record: R) -> tuple[R, bytes]:
        if self.translated.reads_back_directly and type(record) is self._records.cls:
            try:
                return self.translated.read_back(record)
            except Exception:  # the call below raises an error that names the field
                pass_interrupt()
        return super()._round_trip(record)

    def version_of(self, value: bytes) -> int:
        """Return the schema's version for every value. The version tags in adopted rows no longer matter."""
        return self.version

    def missing_value(self, name: str) -> Any:
        found = self.translated.missing_values((name,))
        return found[name] if found else super().missing_value(name)

    def with_defaults(self, found: dict[str, Any], names: Collection[str]) -> dict[str, Any]:
        """Complete `found` for the fields `names`, with stored defaults first and then the class's defaults."""
        if len(found) < len(names):
            found |= self.translated.missing_values([name for name in names if name not in found])
        return super().with_defaults(found, names)


# --- needs ------------------------------------------------------------------------------------------------------------
# Decide which translations and checks a class needs under a schema. A class that equals its schema needs none.

_CONTAINERS: Final = (list, tuple, set, frozenset, dict)
_PLAIN: Final = (*_CONTAINERS, str, int, float, bool, type(None), None)
"""The classes whose defaults need no conversion, unlike a Decimal that is written as 0."""


def records_within(first: Iterable[RecordFit]) -> list[RecordFit]:
    """Return the fits in `first`, followed by the fits of all records nested in them, at any depth."""
    found = list(first)
    for record in found:
        found += [inner for field in record.fields for inner in field.records if inner not in found]
    return found


def _has_other_name(field: FieldFit) -> bool:
    return field.declared.stored_name != field.stored.stored_name or bool(field.stored.older_stored_names)


class _Defaults(NamedTuple):
    """The defaults of a class and its nested records. Each set has field names, of whichever record."""

    constant: set[str]
    """The fields that have a correctly typed constant default in every record that has them."""
    untyped: set[str]
    """The fields whose constant default has the wrong type in some record."""
    not_none: set[str]
    """The fields that do not have the default None in some record."""
    are_omitted: bool
    """Whether some record is encoded without the fields that have their default."""


def _defaults_of(records: Records[Any]) -> _Defaults:
    arms = list(reachable(records.cls))
    fields = [one for view in filter(None, map(view_of, arms)) for one in view.fields]
    settings = [settings_of(typing.get_origin(arm) or arm) or {} for arm in arms]
    reads_enum_values = any(one.get("use_enum_values") for one in settings)
    untyped = {one.name for one in fields if _is_untyped(one, reads_enum_values)}
    return _Defaults(
        constant={one.name for one in fields} - {one.name for one in fields if not one.constant} - untyped,
        untyped=untyped,
        not_none={one.name for one in fields if not one.constant or one.constant[0] is not None},
        are_omitted=any(library_of(cls).omits_defaults(cls) for cls in map(class_of, arms)),
    )


def _is_untyped(field: ClassField, reads_enum_values: bool) -> bool:
    """Return True if the constant default of `field` does not have the field's type, such as 0 for a Decimal."""
    if not field.constant or field.constant[0] is None or not field.classes:
        return False
    default = field.constant[0]
    if reads_enum_values and isinstance(default, enum.Enum) and default != default.value:
        return True
    if (
        isinstance(default, _CONTAINERS)
        and default
        and any(class_of(arm) not in _PLAIN for arm in reachable(field.hint))
    ):
        return True
    return not isinstance(default, (*field.classes, int) if float in field.classes else field.classes)


def _fields_within(fits: Iterable[RecordFit]) -> list[FieldFit]:
    return [field for record in records_within(fits) for field in record.fields]


def _hides_fields(fits: Iterable[RecordFit]) -> bool:
    return any(record.omitted or record.stored.dropped for record in records_within(fits))


def _with_other_missing(defaults: _Defaults, fits: Iterable[RecordFit]) -> Iterator[Field]:
    """Yield the fields whose default in the class may differ from their stored default."""
    for own, stored, _ in _fields_within(fits):
        # A schema gives the stored default None to each nullable field that has no constant of its type.
        doubted = defaults.not_none if stored.missing == (None,) else defaults.untyped
        if stored.missing and (stored.missing != own.missing or own.name in doubted):
            yield own


def translates_reads(records: Records[Any], defaults: _Defaults, fits: Sequence[RecordFit]) -> bool:
    """Return True if bodies must be translated before the class decodes them, or it could read wrong values."""
    if (records.runs_code or may_have_extras(records.cls)) and _hides_fields(fits):
        return True
    if any(field.lacks_records or _has_other_name(field) for field in _fields_within(fits)):
        return True
    return any(_with_other_missing(defaults, fits))


def translates_nested_reads(records: Records[Any], defaults: _Defaults, fit: Fit) -> bool:
    """Return True if the records nested in the class's fields must be translated before it decodes them."""
    if any(field.lacks_records for field in fit.record.fields):
        return True
    return translates_reads(records, defaults, nested_in(fit))


def translates_writes(records: Records[Any], defaults: _Defaults, fits: Sequence[RecordFit]) -> bool:
    """Return True if the bodies that the class encodes must be translated before they are stored."""
    if may_have_extras(records.cls) and _hides_fields(fits):
        return True
    return any(map(_has_other_name, _fields_within(fits))) or _adds_members(defaults, fits)


def _adds_members(defaults: _Defaults, fits: Sequence[RecordFit]) -> bool:
    """Return True if a new row must store members that the class does not encode: fills, or omitted defaults."""
    return any(defaults.are_omitted or any(one.fill for one in record.omitted) for record in records_within(fits))


def encodes_all_fields(records: Records[Any], defaults: _Defaults, fit: RecordFit) -> bool:
    """Return True if the class encodes exactly its fields, and a stored body differs from that only in names."""
    if may_have_extras(records.cls) or _adds_members(defaults, [fit]):
        return False
    return not any(one.declared.may_be_absent for one in _fields_within([fit]))


def omits_fields(records: Records[Any], fit: Fit, schema: StoredSchema) -> bool:
    """Return True if rows may have values that the class lacks, so that a put must preserve them."""
    if schema.has_extras and not records.has_extras:
        return True
    return any(record.omitted for record in records_within([fit.record]))


def open_records(records: Records[Any], fit: Fit) -> list[RecordFit]:
    """Return the fits of the nested records in which the class accepts members that the schema does not have."""
    untyped = [field for field in fit.record.fields if records.fields[field.declared.name].hint is Any]
    found = records_within(record for field in untyped for record in field.records)
    if may_have_extras(records.cls):
        # A dataclass or a typed dict takes the setting of the model around it.
        models = [arm for arm in reachable(records.cls) if library_of(arm).has_form]
        closed = {model.__name__ for model in models if model.model_config.get("extra") != "allow"}
        found += [record for record in records_within(nested_in(fit)) if record.declared.name not in closed]
    return found


def nested_in(fit: Fit) -> list[RecordFit]:
    """Return the fits of the records that are directly nested in the fields of the class."""
    return [record for field in fit.record.fields for record in field.records]


def unproven_fields(records: Records[Any], fit: Fit) -> list[str]:
    """Return the fields that each write must validate, because the class accepts values that the schema does not."""
    omitted = [field.name for field in fit.record.omitted if _may_break(field)]
    omitted += shown_as_extras(records, fit)
    return [*(field.stored.name for field in fit.record.fields if not _is_proven(records, field)), *omitted]


def shown_as_extras(records: Records[Any], fit: Fit) -> list[str]:
    """Return the omitted fields that the class reads and writes as extra fields, as with `extra="allow"`."""
    fields = fit.record.omitted if records.has_extras else []
    return [one.name for one in fields if one.stored_names == (one.name,) and not one.is_dropping and not one.group]


def _may_break(omitted: Field) -> bool:
    return omitted.writable is not None or (omitted.is_required and not omitted.fill)


def _is_proven(records: Records[Any], field: FieldFit) -> bool:
    nested = records_within(field.records)
    # A validator may return a value of any type.
    if records.runs_code or field.stored.writable is not None:
        return False
    if any(_may_break(omitted) for record in nested for omitted in record.omitted):
        return False
    for own, stored, _ in [field, *(one for record in nested for one in record.fields)]:
        if not includes(stored.type, own.type) or (own.may_be_absent and stored.is_required):
            return False
        # A dataclass or a struct may have annotations that only pydantic enforces.
        if not records.enforces_limits and any(LIMITS in arm for arm in arms_within(stored.type)):
            return False
    return True


def has_stored_values(records: Records[Any], fit: Fit, fields: Iterable[str]) -> bool:
    """Return True if records of the class have all of `fields` with exactly the values that their rows store."""
    shown = {field.stored.name: field for field in fit.record.fields}
    return not records.runs_code and all(name in shown and _is_exact(shown[name]) for name in fields)


def _is_exact(field: FieldFit) -> bool:
    own, stored, _ = field
    if any(arm == ANY or kind_of(arm) == "record" for arm in arms_within(stored.type)):
        return False
    return own.type == stored.type and not own.may_be_absent and not stored.may_be_absent


def groups_in_use(fit: Fit, schema: StoredSchema) -> list[str]:
    """Return the field groups that the class must read and write. It leaves the other groups untouched."""
    used = {*fit.names.values(), *(path[0] for _, path in schema.uses())}
    used.update(field.name for field in fit.record.omitted if field.fill or field.oneof or _may_break(field))
    return [group for group, fields in schema.groups.items() if not used.isdisjoint(fields)]
