"""Translate between the members that a class encodes and those that the table stores. No I/O.

    shown     stored -> class   use the class's names, add stored defaults, and hide dropped fields
    written   class -> stored   use the stored names, and add all declared fields and the fills of omitted ones
    kept      old, new -> new   copy the fields that the class omits from the old value to the written one

Nested records are translated alike. An element of a list is recognized if it is unchanged, or by its field `id`. Its
position says nothing, because the element there may be a new one. If a value of an omitted field could belong to an
element that is not recognized, the write is refused.
"""

import collections
import functools
import operator
import types
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from pytikv.model.records.decoders import new_decoder
from pytikv.model.records.renames import resolved, with_old_names
from pytikv.model.schema.definition.fields import Field, Record, definitions_in
from pytikv.model.schema.definition.fit import FieldFit, RecordFit
from pytikv.model.schema.definition.types import Type, arms_of, kind_of, record_name
from pytikv.model.schema.definition.values import fault_of, typed

Members = dict[str, Any]
"""The members of a record. Those of a row stay undecoded unless they contain records."""


_Outer = tuple["RecordTranslation", ...] | None
"""The translations of the records that enclose a nested record."""


class NoFastPathError(Exception):
    """A record needs the slow path: it has former names, is recursive, or is in a tuple or an ambiguous union."""


class AmbiguousElementError(Exception):
    """A write may have changed a list element that has a value in an omitted field, and that value would be lost."""

    def __init__(self, omitted: str) -> None:
        self.omitted = omitted
        self.field = ""
        """The field of the row that has the list."""


class Context(NamedTuple):
    """What the translations of one class share."""

    library: Any
    """`msgspec.json` or `msgspec.msgpack`."""
    shows_unknown: bool
    """Whether the class may read members that the schema does not know, as extra fields or with a validator."""
    open_records: Collection[RecordFit]
    """The nested records in which the class also writes unknown members. Elsewhere, these count as omitted."""
    translations: dict[RecordFit, RecordTranslation]
    constants: Collection[str] = ()
    """The names of the fields that have a constant default, in each record of the class that has them."""

    def of(self, fit: RecordFit) -> RecordTranslation:
        """Return the translation of a nested record. It is cached, because a record may contain itself."""
        return self.translations.get(fit) or RecordTranslation(fit, self)

    def decoded(self, value: Any) -> Any:
        """Decode `value` to plain dicts, lists and scalars if it is still a `msgspec.Raw`."""
        return self.library.decode(value) if type(value) is msgspec.Raw else value

    def in_codec(self, field: Field, value: Any) -> Any:
        """Convert a default of `field` from the schema's JSON to the plain value that the table's codec stores."""
        return self.library.decode(self.library.encode(typed(field.type, value, definitions_in(field.type))))


def older_names(record: Record) -> dict[str, str]:
    """Map the former names that an adopted table had in `renamed` to the stored names of their fields."""
    return {old: field.stored_name for field in record.fields.values() for old in field.older_stored_names}


class RecordTranslation:
    """Translates the members of one record between the class's names and the stored names. Immutable.

    `as_extras` names the omitted fields that the class reads and writes as extra fields, as with `extra="allow"`.
    """

    def __init__(self, fit: RecordFit, context: Context, as_extras: Collection[str] = ()) -> None:
        context.translations[fit] = self
        self.fit = fit
        self._context = context
        self._stored_names = {one.declared.stored_name: one.stored.stored_name for one in fit.fields}
        self._older = older_names(fit.stored)
        fields = {field.stored_name: field for field in fit.stored.fields.values()}
        self._omitted = [field.stored_name for field in fit.omitted]
        self._taken = {*fields, *self._older, *(one.stored_name for one in fit.stored.dropped)}.difference(as_extras)
        """The stored names that no extra field can have."""
        self._missing = self._values(fields.values(), "missing")
        # A validator may check whether a row has a field. So where the class has the right default, it applies it
        # itself.
        known = {
            one.stored.stored_name for one in fit.fields if context.shows_unknown and _has_right_default(one, context)
        }
        self._supplied = {name: value for name, value in self._missing.items() if name not in known}
        self.fills = self._values(fit.omitted, "fill")
        self._defaults = self._values([one.declared for one in fit.fields], "missing")
        self._inner = {
            one.stored.stored_name: _Nested(one.stored.type, one, context) for one in fit.fields if one.records
        }
        self.id = next(
            (one.stored.stored_name for one in fit.fields if "id" in (one.stored.name, one.declared.name)), ""
        )
        """The stored name of the field that identifies the record within a list, if it has one."""

    def _values(self, fields: Iterable[Field], attribute: str) -> Members:
        in_codec = self._context.in_codec
        return {field.stored_name: in_codec(field, value) for field in fields for value in getattr(field, attribute)}

    def shown(self, stored: Members, *, fills: bool = True) -> Members:
        """Return `stored` with the class's names, ready for decoding. With `fills`, add the stored defaults."""
        if self._older:
            stored = resolved(dict(stored), self._older)
        members = self._supplied | stored if fills else dict(stored)
        for name, inner in self._inner.items():
            if name in members:
                members[name] = inner.shown(self._context.decoded(members[name]))
        own = {shown: members[name] for shown, name in self._stored_names.items() if name in members}
        if self._context.shows_unknown:
            own |= {name: one for name, one in self.unknown(stored).items() if name not in self._stored_names}
        return own

    def quick_shown(self, outer: _Outer = ()) -> Renaming:
        """Return a precompiled `Renaming` from a row's stored field names to the names of the class.

        Raises NoFastPathError if the translation needs more than renaming. `outer` has the enclosing records, and with
        None, nested records are not translated.
        """
        names = {stored: shown for shown, stored in self._stored_names.items()}
        ignored = self._taken - names.keys() if self._context.shows_unknown else None
        inner = self._inner_hints(RecordTranslation.quick_shown, outer)
        return Renaming(self._context.library, names, inner, self._supplied, ignored=ignored)

    def quick_written(self, outer: _Outer = ()) -> Renaming:
        """Return a precompiled `Renaming` from the class's field names to the stored names, for writes.

        Raises NoFastPathError if the translation needs more than renaming. `outer` has the translations of the
        enclosing records. If it is None, nested records are not translated.
        """
        by_stored = self._inner_hints(RecordTranslation.quick_written, outer)
        inner = {shown: by_stored[name] for shown, name in self._stored_names.items() if name in by_stored}
        return Renaming(self._context.library, self._stored_names, inner, self._defaults, self.fills)

    def only_declared(self, outer: _Outer = ()) -> Renaming:
        """Return a `Renaming` that renames nothing, and whose decoder rejects every member that the class lacks."""
        # Where a row lacks such a field, its stored default may have something that the class omits.
        if self.fills or any(self._missing.get(name) for name in self._inner):
            raise NoFastPathError
        names = {name: name for name in self._stored_names.values()}
        return Renaming(self._context.library, names, self._inner_hints(RecordTranslation.only_declared, outer))

    def _inner_hints(self, quick: Callable[[RecordTranslation, _Outer], Renaming], outer: _Outer) -> dict[str, Hints]:
        if self._older or self in (outer or ()):
            raise NoFastPathError
        if outer is None:
            return {}
        around = (*outer, self)
        return {name: inner.hints(lambda one: quick(one, around)) for name, inner in self._inner.items()}

    def unknown(self, stored: Members) -> Members:
        """Return the members of `stored` that belong to no current or former field of the schema."""
        return {name: value for name, value in stored.items() if name not in self._taken}

    def written(self, own: Members) -> Members:
        """Return the members `own`, as the class has encoded them, in their stored form.

        Raises ValueError if an extra field has the name of a current or former field of the schema.
        """
        members = {}
        for shown, value in own.items():
            if shown not in self._stored_names and shown in self._taken:
                raise ValueError(f"the extra field {shown!r} has the name of a present or former field of the schema")
            members[self._stored_names.get(shown, shown)] = value
        # A struct may leave out its defaults, which the next release may change.
        if not own.keys() >= self._defaults.keys():
            members |= {self._stored_names[shown]: one for shown, one in self._defaults.items() if shown not in own}
        for name, inner in self._inner.items():
            if name in members:
                members[name] = inner.written(self._context.decoded(members[name]))
        return self.with_older_names(members | self.fills)

    def kept(self, old: Members, new: Members, *, keeps_unknown: bool) -> Members:
        """Return the members `new` plus the omitted fields of `old`. Raises AmbiguousElementError."""
        if self._older:
            old = resolved(dict(old), self._older)
        members, decoded = resolved(dict(new), self._older), self._context.decoded
        for name in self._omitted:
            if name in members and name not in self._taken:
                # The class has written it as an extra field.
                continue
            if name in old:
                members[name] = old[name]
            elif name in self._missing:
                # The record has a value, which a fill must not replace.
                members.pop(name, None)
        for name, inner in self._inner.items():
            if name in members and members[name] != old.get(name):
                try:
                    members[name] = inner.kept(decoded(old.get(name, self._missing.get(name))), decoded(members[name]))
                except AmbiguousElementError as error:
                    error.field = inner.field
                    raise
        if keeps_unknown:
            members |= {name: value for name, value in self.unknown(old).items() if name not in members}
        return self.with_older_names(members)

    def omitted_in(self, stored: Members) -> Iterator[str]:
        """Yield the names of the omitted fields in `stored`, at any depth, whose values a rewrite would lose."""
        for field in self.fit.omitted:
            name = field.stored_name
            # A field that is about to be dropped must not stop the release without it.
            if name in stored and not field.is_dropping and stored[name] != self._missing.get(name, ...):
                yield field.name
        if self.fit not in self._context.open_records:
            yield from self.unknown(stored)
        for name, inner in self._inner.items():
            yield from inner.omitted_in(stored.get(name))

    def with_older_names(self, members: Members) -> Members:
        """Return `members` with a copy of each under its former names, which the previous release may still read."""
        return with_old_names(members, self._older) if self._older else members


def _has_right_default(field: FieldFit, context: Context) -> bool:
    own, stored, records = field
    return own.name in context.constants and own.missing == stored.missing and not records


def _likeness(record: Record, members: Members) -> tuple[int, int] | None:
    """Score how well `members` match `record`, one alternative of a union. Return None if they cannot match."""
    for field in record.fields.values():
        if field.stored_name not in members:
            if field.is_required:
                return None
        elif "enum" in field.type and members[field.stored_name] not in field.type["enum"]:
            return None
    return sum(field.stored_name in members for field in record.fields.values()), -len(record.fields)


class _Nested:
    """Translates the records nested in a value of one type, such as a list of records. Other values are unchanged."""

    def __init__(self, type_: Type, field: FieldFit, context: Context) -> None:
        arms, inner = arms_of(type_), functools.partial(_Nested, field=field, context=context)
        maps = [arm for arm in arms if kind_of(arm) in ("record", "dict")]
        names = set(map(record_name, maps))
        self.field = field.declared.name
        self._with_context = functools.partial(_Nested, type_, field)
        self._context = context
        self._records = [context.of(fit) for fit in field.records if fit.stored.name in names]
        self._is_ambiguous = len(maps) > 1
        self._lacks_records = field.lacks_records
        self._tuples = {
            len(arm["prefixItems"]): list(map(inner, arm["prefixItems"])) for arm in arms if "prefixItems" in arm
        }
        items = [arm["items"] for arm in arms if kind_of(arm) == "list"]
        values = [arm["additionalProperties"] for arm in arms if kind_of(arm) == "dict"]
        self._items = inner(_any_of(items)) if items else None
        self._values = inner(_any_of(values)) if values else None

    def _record(self, value: Any, side: str) -> RecordTranslation | None:
        """Return the translation for `value`, or None if it is not a record.

        `side` says which field names `value` has: "stored" or "declared".
        """
        if type(value) is not dict or not self._records:
            return None
        if not self._is_ambiguous:
            return self._records[0]
        scores = {one: score for one in self._records if (score := _likeness(getattr(one.fit, side), value))}
        # Records without tags may differ only in the types of their fields.
        fitting = [one for one in scores if len(scores) > 1 and not fault_of(getattr(one.fit, side).type, value)]
        return max(fitting or scores, key=scores.__getitem__, default=None)

    def hints(self, quick: Callable[[RecordTranslation], Renaming]) -> Hints:
        if self._is_ambiguous or self._tuples:
            raise NoFastPathError
        choices = [quick(record).hints() for record in self._records[:1]]
        if self._items:
            choices.append(self._items.hints(quick).within(list))
        if self._values:
            choices.append(self._values.hints(quick).within(dict, Any))
        return one_of(choices)

    def shown(self, value: Any) -> Any:
        if record := self._record(value, "stored"):
            return record.shown(value)
        if type(value) is dict and self._lacks_records and not self._values:
            # The class might accept the members for one of its own records. It fails only when it reads this field.
            return ["a record of the union that the class does not have"]
        return self._each(value, _Nested.shown)

    def written(self, value: Any) -> Any:
        if record := self._record(value, "declared"):
            return record.written(value)
        return self._each(value, _Nested.written)

    def omitted_in(self, value: Any) -> list[str]:
        if record := self._record(value, "stored"):
            return list(record.omitted_in(value))
        found: list[str] = []
        self._each(value, lambda inner, one: found.extend(inner.omitted_in(one)))
        return found

    def _each(self, value: Any, translate: Callable[[_Nested, Any], Any]) -> Any:
        if type(value) is dict and self._values:
            return {key: translate(self._values, one) for key, one in value.items()}
        if type(value) is list and len(value) in self._tuples:
            return list(map(translate, self._tuples[len(value)], value))
        if type(value) is list and self._items:
            return [translate(self._items, one) for one in value]
        return value

    def kept(self, old: Any, new: Any) -> Any:
        if type(old) is not type(new):
            return new
        if record := self._record(old, "stored"):
            # The new value may lack required fields yet, so the class's side tells its record.
            if self._is_ambiguous and self.record_of_written(new) is not record:
                return new
            return record.kept(old, new, keeps_unknown=record.fit not in self._context.open_records)
        if type(new) is dict and self._values:
            return {key: self._values.kept(old.get(key), one) for key, one in new.items()}
        if type(new) is list and len(new) == len(old) and len(new) in self._tuples:
            return list(map(_Nested.kept, self._tuples[len(new)], old, new))
        if type(new) is list and self._items:
            return list(map(self._items.kept, self._items.earlier_forms(old, new), new))
        return new

    def record_of_written(self, value: Any) -> RecordTranslation | None:
        if type(value) is not dict:
            return None
        if not self._is_ambiguous:
            return self._record(value, "stored")
        scores = {
            one: score for one in self._records if (score := _likeness(one.fit.declared, one.shown(value, fills=False)))
        }
        return max(scores, key=scores.__getitem__, default=None)

    def earlier_forms(self, old: Sequence[Any], new: Sequence[Any]) -> list[Any]:
        """For each element of the list `new`, return its earlier version in `old`, or None if it has none."""
        old_ids, new_ids = self._identified(old), self._identified(new)
        found = {at: old_ids[id] for id, at in new_ids.items() if id in old_ids}
        unchanged: dict[str, collections.deque[int]] = collections.defaultdict(collections.deque)
        for at in sorted(set(range(len(old))).difference(found.values())):
            unchanged[self._content(old[at])].append(at)
        for at, element in enumerate(new):
            if at not in found and (same := unchanged.get(self._content(element))):
                found[at] = same.popleft()
        lost, gained = set(range(len(old))).difference(found.values()), set(range(len(new))).difference(found)
        # Elements with different ids are known to be different ones.
        if gained.issubset(new_ids.values()):
            lost.difference_update(old_ids.values())
        if lost:
            self._refuse_loss([old[at] for at in sorted(lost)], [old[at] for at in found.values()], bool(gained))
        return [old[found[at]] if at in found else None for at in range(len(new))]

    def _refuse_loss(self, lost: Sequence[Any], staying: Sequence[Any], may_be_changed: bool) -> None:
        """Raise AmbiguousElementError if dropping the list elements `lost` could lose omitted fields by accident.

        That is possible if the write may have edited such an element (`may_be_changed`), or if the class cannot tell it
        from an element in `staying`.
        """
        alike = collections.defaultdict(list)
        for element in staying:
            alike[self._content(element)].append(element)
        for element in lost:
            others = [one for one in alike[self._content(element)] if one != element]
            for doubted in [element, *others] if may_be_changed or others else ():
                for omitted in self.omitted_in(doubted):
                    raise AmbiguousElementError(omitted)

    @cached_property
    def _only_fields(self) -> _Nested:
        return self._with_context(self._context._replace(shows_unknown=False, translations={}))

    def _content(self, element: Any) -> str:
        """Return a string that is equal for two elements if their declared fields are equal."""
        plain = self._only_fields
        record = plain.record_of_written(element)
        return repr(record.shown(element) if record else plain.shown(element))

    def _identified(self, elements: Sequence[Any]) -> Mapping[object, int]:
        """Map each id that occurs only once in `elements` to the position of its record."""
        positions = collections.defaultdict(list)
        for at, element in enumerate(elements):
            if (record := self.record_of_written(element)) and element.get(record.id) is not None:
                positions[record, repr(element[record.id])].append(at)
        return {identity: found[0] for identity, found in positions.items() if len(found) == 1}


def _any_of(types: Iterable[Type]) -> Type:
    return {"anyOf": [arm for one in types for arm in arms_of(one)]}


# --- renaming ---------------------------------------------------------------------------------------------------------
# Rename the members of a body without a loop in Python.
#
# msgspec decodes the body into a generated struct with the old names, and encodes one with the new names. The values
# stay undecoded. A body that the structs reject takes the slow path of `RecordTranslation`.


class Hints(NamedTuple):
    """The type hints with which msgspec decodes a value (`source`) and encodes it with new names (`target`)."""

    source: Any
    target: Any

    def within(self, container: type, *keys: Any) -> Hints:
        """Return the hints for a `container` (list or dict) of these values. `keys` is the key type of a dict."""
        return Hints(*(types.GenericAlias(container, (*keys, hint)) for hint in self))


UNCHANGED: Final = Hints(msgspec.Raw, Any)


def one_of(choices: Sequence[Hints]) -> Hints:
    """Return the hints for a value that is None or one of `choices`. Without choices, the value is not renamed."""
    if not choices:
        return UNCHANGED
    return Hints(*(functools.reduce(operator.or_, side) | None for side in zip(*choices, strict=True)))


class Renaming(NamedTuple):
    """A plan for renaming the members of one record with msgspec, without a loop in Python."""

    library: Any
    names: Mapping[str, str]
    """The new name for each old one."""
    inner: Mapping[str, Hints]
    """The members that contain records, by their old names."""
    defaults: Mapping[str, Any] = {}
    """The values for absent members, by their old names."""
    added: Mapping[str, Any] = {}
    ignored: Collection[str] | None = ()
    """The members to drop. Any other unknown one raises ValidationError. None drops them all."""

    def hints(self) -> Hints:
        """Generate the source and target structs. Each member has the same attribute name in both."""
        source, target = list[Any](), list[Any]()
        for at, (old, new) in enumerate(self.names.items()):
            hints = self.inner.get(old, UNCHANGED)
            source.append((f"_{at}", hints.source, msgspec.field(name=old, default=self._default(old))))
            target.append((f"_{at}", hints.target, msgspec.field(name=new, default=msgspec.UNSET)))
        for at, name in enumerate(self.ignored or ()):
            source.append((f"_ignored{at}", msgspec.Raw, msgspec.field(name=name, default=msgspec.UNSET)))
        for at, (name, value) in enumerate(self.added.items()):
            target.append((f"_added{at}", Any, msgspec.field(name=name, default=self._encoded(value))))
        return Hints(_struct(source, is_closed=self.ignored is not None), _struct(target, is_closed=False))

    def _default(self, name: str) -> Any:
        value = self.defaults.get(name, msgspec.UNSET)
        # Any other value of an inner member may have records. Being encoded, it fails in `convert`.
        return value if value in (msgspec.UNSET, None, []) else self._encoded(value)

    def _encoded(self, value: object) -> msgspec.Raw:
        return msgspec.Raw(self.library.encode(value))

    def decoder(self) -> Callable[[bytes], object]:
        """Return a function that only decodes a body, and raises ValidationError if it does not fit."""
        decode: Callable[[bytes], object] = new_decoder(self.library, self.hints().source)
        return decode

    def function(self, otherwise: Callable[[bytes], bytes]) -> Callable[[bytes], bytes]:
        """Return a function that renames the members of a body. It calls `otherwise` if msgspec rejects the body."""
        source, target = self.hints()
        decode, encode = new_decoder(self.library, source), self.library.Encoder().encode
        astuple, count, is_flat = msgspec.structs.astuple, len(self.names), not self.inner

        def rename(body: bytes) -> Any:
            try:
                if is_flat:
                    # This takes a third less time than `convert`.
                    return encode(target(*astuple(decode(body))[:count]))
                return encode(msgspec.convert(decode(body), target, from_attributes=True))
            except msgspec.ValidationError:
                return otherwise(body)

        return rename


def _struct(fields: Iterable[Any], *, is_closed: bool) -> type:
    return msgspec.defstruct("Members", fields, gc=False, forbid_unknown_fields=is_closed)
