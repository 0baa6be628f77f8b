"""Encode records as stored values: a body (see `bodies`) in a frame (see `framing`).

A record with field groups has several values. Each holds a part of the map or message, and they can be read together or
alone.

Schema evolution: values of any version can be read. A new field takes its default, a removed field is ignored, and a
renamed field (`renamed`, old to new; protobuf uses field numbers) is written under both names and read by the old one
first. If a field without a default is missing or a type does not fit, RowError names the field.

A record is written only if it is read back equal. For simple classes, checking the types proves that (see `classes`).
For the others, `check_for_write` encodes the record, decodes it and compares the two (see `equality`).
JSON cannot store NaN and infinite numbers.

msgspec (extra `model`) encodes JSON and MessagePack, also for dataclasses and pydantic models. Times are ISO 8601,
UUIDs and Decimals are text, and bytes in JSON are base64.
"""

import datetime
import itertools
import operator
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from pytikv._support.interrupts import pass_interrupt
from pytikv.model.errors import RowError, SchemaError, explained, shown
from pytikv.model.records.bodies import REFUSALS, Body, body_of
from pytikv.model.records.classes import Records
from pytikv.model.records.equality import Change, Comparer, comparer_of, is_kept
from pytikv.model.records.framing import CODECS, Framing


class RowCodec[R](Framing[R]):
    """The codec of one table. Thread-safe.

    `codec` is ``json``, ``msgpack`` or ``protobuf``. `version` is the schema version. Raises SchemaError if the codec
    does not fit the class, and ConfigError if a library is missing. `body` is for rows that have no class.
    """

    is_translated = False
    """Whether stored bodies must be translated by `body` before the class can read them; see `binding.codec`."""

    def __init__(
        self,
        records: Records[R],
        codec: str,
        *,
        version: int = 0,
        renamed: Mapping[str, str] | None = None,
        compress: bool = False,
        plain: bool = False,
        body: Body[R] | None = None,
    ) -> None:
        super().__init__(records, codec, version, compress=compress, plain=plain)
        self.renamed = _checked_renames(records, renamed or {})
        """Maps the old name of each renamed field to its new name."""
        self.head = b"" if plain else self.frame_head
        """The frame header of an uncompressed value of this schema version. Empty for plain values."""
        self.body = body or body_of(records, codec)
        self._whole: Callable[[bytes], R] | None = None
        # The quick decoder knows no old names, and is only given the body of a frame.
        if not self.renamed and not plain:
            self._whole = self.body.typed
        self._is_bare = not (plain or compress or renamed)
        """Whether encoding is just `frame_head` plus the body, without compression or old field names."""
        self._encode_whole: Callable[[Any], bytes] | None = None
        if self._is_bare:
            self._encode_whole = self.body.encode_whole
        self.is_deep = records.is_deep
        self._covered_head = bytes((CODECS[codec], 0))
        self._comparer: Comparer | None = None
        # A message checks each value when it is set, so it needs no comparison.
        if codec != "protobuf":
            self._comparer = comparer_of(records.cls)
        floats = [name for name, field in records.fields.items() if float in (field.classes or ())]
        # msgspec writes null for NaN in JSON, without an error.
        self._json_floats = [name for name in floats if codec == "json"]
        self._warn_of_unusable_fields()

    def _warn_of_unusable_fields(self) -> None:
        for field in self._records.fields.values():
            if what := self.body.never_stored(field):
                text = f"cannot hold {what} with the codec {self.name}: a record that has one will be refused"
                warnings.warn(str(self._records.error(text, field.name)), stacklevel=4)

    def check_for_write(self, record: R, reads_back: bool = False) -> tuple[R, bytes | None]:
        """Check a record for writing, and return it as it will be read back. Raises RowError if data would be lost.

        The second result is the encoded value if the check happened to produce it, and otherwise None. `reads_back`
        forces a round trip, for callers whose code can see more of a record than its fields.
        """
        if self._records.class_defaults:
            record = self._records.completed(record)
        if (self._records.check(record) and not self.is_deep and not reads_back) or self._comparer is None:
            for name in self._json_floats:
                value = getattr(record, name)
                if type(value) is float and value - value:  # NaN for NaN and infinite numbers, otherwise 0
                    raise self._changed(Change(name, value, None))
            return record, None
        try:
            back, body = self._round_trip(record)
            if self._comparer.is_equal(record, back):
                if self._is_bare:
                    return back, self.frame_head + body
                return back, None
            change = self._comparer.change(record, back)
            if change is None:
                # A value was converted, so the result is what gets stored, and must come back equal too.
                change = self._comparer.change(back, self._round_trip(back)[0])
        except RecursionError:
            raise self._records.error("cannot store a record that is nested so deeply, or contains itself") from None
        if change is None:
            return back, None
        if self._changes_again(back, change.name):
            text = (
                "changes every time it is read, because a validator or __post_init__ converts the stored value again. "
                "Make that code leave a converted value unchanged; for example, hash a password before you create the "
                "record"
            )
            raise self._records.error(text, change.name)
        raise self._changed(change)

    def encode_all(self, records: Sequence[R]) -> list[bytes] | None:
        """Check and encode many records on a fast path. Return None if they must be handled one by one instead."""
        if self._encode_whole is None or self.is_deep or self._records.class_defaults:
            return None
        if not self._records.need_no_conversion(records):
            return None
        for name in self._json_floats:
            values = map(operator.attrgetter(name), records)
            if any(value - value for value in values if type(value) is float):
                return None
        head = self.frame_head
        try:
            return [head + body for body in map(self._encode_whole, records)]
        except Exception:  # as in `encode`
            pass_interrupt()
            return None

    def _changes_again(self, back: R, name: str) -> bool:
        """Return True if the field `name` of the decoded record `back` would change again in another round trip."""
        if name not in self._records.fields:
            return False
        try:
            return not is_kept(getattr(back, name), getattr(self._round_trip(back)[0], name))
        except RowError:
            return False

    def _round_trip(self, record: R) -> tuple[R, bytes]:
        """Encode and decode `record`, and return the decoded record and the body. Raises RowError."""
        if self._encode_whole is not None and self._whole is not None and type(record) is self._records.cls:
            try:
                body = self._encode_whole(record)
                return self._whole(body), body
            except Exception:  # msgspec.EncodeError, or one of REFUSALS
                # The steps below raise an error that names the field.
                pass_interrupt()
        body = self._encoded(record, None, False)
        try:
            return self.body.decode([body], self.renamed if self._records.has_extras else {}), body
        except (*REFUSALS, LookupError, AttributeError) as error:  # validators may raise the last two
            name = self._records.field_of(error)
            if not name and not hasattr(error, "errors"):  # an error of pydantic would have named the field
                name = self.body.unreadable_field(body)
            value = getattr(record, name, None)
            if self._loses_nan(value):
                raise self._changed(Change(name, value, None)) from error
            held = f": {shown(value)}" if name else ""
            text = f"does not match the declared type{held} ({explained(error)})"
            if self._records.may_reject_stored_form(name, value):
                text += ". A validator must also accept the stored form of a value, such as a date in ISO 8601"
            raise self._records.error(text + self._records.validation_advice(), name) from error

    def _loses_nan(self, value: Any) -> bool:
        """Return True if a value contains NaN or an infinite number, and the codec would write null for it."""
        if self.name != "json":
            return False
        # The import is here so that importing this package does not load msgspec.
        from pytikv.model.records.plain import has_nan

        return has_nan(value)

    def _changed(self, change: Change) -> RowError:
        name, given, back = change
        if name.startswith("_") and name not in self._records.fields:
            text = f"is a private attribute, so {shown(given)} would be lost: make it a field, or reset it"
        elif self._loses_nan(given):
            text = f"cannot store {shown(given)}: JSON cannot store NaN and infinite numbers: use the codec msgpack"
        elif isinstance(given, datetime.time) and given.tzinfo and given.utcoffset() is None:
            text = f"would lose the zone of {shown(given)}: use a fixed offset, or give the zone a field of its own"
        else:
            text = (
                f"would not come back equal: {shown(given)} would be read as {shown(back)}. Declare the exact type of "
                "the value, or validate it before you assign it"
            )
            if self._records.runs_code:
                text += ". If the class computes it, make it a property"
            text += self._records.validation_advice()
        return self._records.error(text, name)

    def encode(self, record: Any, names: Iterable[str] | None = None, *, is_group: bool = False) -> bytes:
        """Encode a checked record, or its fields `names`, as a framed value. Raises RowError.

        With `is_group`, the value is a field group, so unknown fields of a protobuf message are omitted.
        """
        if names is None and self._encode_whole is not None and type(record) is self._records.cls:
            try:
                return self.frame_head + self._encode_whole(record)
            except Exception:  # msgspec.EncodeError, or an error of a property
                # `_encoded` raises an error that names the field.
                pass_interrupt()
        return self.framed(self._with_old_names(self._encoded(record, names, is_group)), self.version)

    def _with_old_names(self, body: bytes) -> bytes:
        if self.renamed:
            return self.body.with_old_names(body, self.renamed)
        return body

    def updated(
        self,
        stored: Sequence[bytes | None],
        old: R,
        new: R,
        parts: Sequence[Sequence[str]],
        version: int,
        named: Collection[str] = (),
    ) -> list[bytes]:
        """Return the values of a row after a change. What did not change keeps its stored bytes; see `merging`.

        Args:
            stored: The row's values, the main one first. None stands for a group that is not stored.
            old: The record that was decoded from them.
            new: The record to write.
            parts: The fields of each value.
            version: The version to write.
            named: The fields to store even if they seem unchanged.
        """
        bodies = [None if value is None else self.unframed(value) for value in stored]
        before, after = (
            [self._encoded(record, names, at > 0) for at, names in enumerate(parts)] for record in (old, new)
        )
        merged = self.body.updated(bodies, before, after, self.renamed, named)
        if self.is_deep and merged != after and (misread := self._misread(new, merged)):
            # The class's code derives these fields from stored members, so the old bytes would now be read differently.
            merged = self.body.updated(bodies, before, after, self.renamed, [*named, *misread])
            self._refuse_lost_changes(old, new, merged)
        return [self.framed(body, version) for body in merged]

    def _misread(self, record: R, bodies: list[bytes]) -> dict[str, Any]:
        """Decode `bodies`, and return the fields that differ from `record`, with their decoded values."""
        back = self.decode([self.framed(body, 0) for body in bodies])
        if self._comparer is None or self._comparer.change(record, back) is None:
            return {}
        found = {name: getattr(back, name) for name in self._records.fields}
        return {name: value for name, value in found.items() if not is_kept(getattr(record, name), value)}

    def _refuse_lost_changes(self, old: R, new: R, bodies: list[bytes]) -> None:
        """Raise RowError if a field that differs between `old` and `new` would not be read back from `bodies`.

        That happens if a validator computes the field from another stored member.
        """
        for name, found in self._misread(new, bodies).items():
            if not is_kept(getattr(old, name), getattr(new, name)):
                text = (
                    f"would still be read as {shown(found)} after this update, because a validator derives it from "
                    "other stored fields: replace the row with put"
                )
                raise self._records.error(text, name)

    def encode_covered(self, record: Any, names: Iterable[str]) -> bytes:
        """Encode the fields that a covering index stores. Equal fields give equal bytes in every schema version."""
        return self._covered_head + self._with_old_names(self._encoded(record, names, True))

    def _encoded(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        try:
            return self.body.encode(record, names, is_group)
        except REFUSALS as error:
            name, value = self._unencodable_field(record, names)
            held = shown(value) if name else "a record"
            text = f"cannot store {held} with the codec {self.name}: {explained(error)}"
            raise self._records.error(text, name) from error

    def _unencodable_field(self, record: Any, names: Iterable[str] | None) -> tuple[str, Any]:
        """Return the first field that cannot be encoded, and its value. The name is empty if there is none."""
        if names is None:
            names = self._records.fields
        for name in names:
            try:
                self.body.encode(record, (name,), True)
            except REFUSALS:
                return name, getattr(record, name, None)
        for name, value in self._records.extras(record).items():
            try:
                self.body.encode(record.model_construct(**{name: value}), (), False)
            except REFUSALS:
                return name, value
        return "", None

    def decode_one(self, value: bytes) -> R:
        """Decode a record from a row without field groups, which is a single value. Raises RowError."""
        # `removeprefix` is faster than `startswith` and a slice.
        body = value.removeprefix(self.frame_head)
        if self._whole is not None:
            try:
                if len(body) == len(value):
                    # The value has another version, or is compressed.
                    body = self.unframed(value)
                return self._whole(body)
            except REFUSALS:
                pass  # `decode` handles old fields, or raises a RowError that names the field
        return self.decode((value,))

    def decode_page(self, values: Sequence[bytes], head: bytes | None = None) -> list[R] | None:
        """Decode many single-value rows on a fast path. Return None if any of them needs `decode` instead."""
        typed, bodies = self.body.typed, self.bodies(values, head)
        if typed is None or bodies is None:
            return None
        try:
            return list(map(typed, bodies))
        except REFUSALS:
            return None

    def decode_page_fields(
        self, values: Sequence[bytes], names: tuple[str, ...], covered: tuple[str, ...] | None = None
    ) -> list[dict[str, Any]] | None:
        """Decode the fields `names` of many rows on a fast path. Return None if the slow path is needed.

        For values from `encode_covered`, `covered` names the fields that they hold. The caller fills in the others.
        """
        bodies = self.bodies(values, None if covered is None else self._covered_head)
        if bodies is None:
            return None
        try:
            return self.body.decode_parts(bodies, names, covered or names)
        except REFUSALS:
            return None

    def bodies(self, values: Sequence[bytes], head: bytes | None = None) -> list[bytes] | None:
        """Remove the frame header `head` from all `values`, and return their bodies.

        Return None if the fast path cannot be used: a value has another header, or the table has renamed fields.
        """
        if self.renamed:
            return None
        if head is None:
            head = self.head
        bodies = list(map(bytes.removeprefix, values, itertools.repeat(head)))
        # Comparing the total sizes shows whether each value had the head, without a loop in Python.
        if sum(map(len, values)) - sum(map(len, bodies)) != len(head) * len(values):
            return None
        return bodies

    def decode(self, values: Iterable[bytes]) -> R:
        """Decode a record from its values, in any order. Raises RowError."""
        bodies = [self.unframed(value) for value in values]
        try:
            return self.body.decode(bodies, self.renamed)
        except REFUSALS as error:
            text = f"has a stored row that cannot be read as {self._records.cls.__name__}: {explained(error)}"
            raise self._records.error(text, self._records.field_of(error)) from error

    def decode_fields(self, values: Iterable[bytes], names: Collection[str]) -> dict[str, Any]:
        """Decode some fields from the values that hold them. Fields that were not stored get their default."""
        return self.with_defaults(self.stored_fields(values, names), names)

    def stored_fields(self, values: Iterable[bytes], names: Collection[str]) -> dict[str, Any]:
        """Decode the fields `names` from a row's `values`, omitting those that are not stored. Raises RowError."""
        bodies = [self.unframed(value) for value in values]
        try:
            return self.body.decode_fields(bodies, self.renamed, names)
        except RowError:
            raise
        except REFUSALS as error:
            raise self._records.error(f"has a stored row that cannot be read: {explained(error)}") from error

    def stored_part(self, value: bytes, names: tuple[str, ...]) -> bytes | None:
        """Return the body of `value` reduced to the fields `names`, or None if they cannot be isolated.

        Equal results decode to equal fields. Raises RowError if the frame is damaged.
        """
        body = self.unframed(value)
        try:
            return self.body.stored_part(body, self.renamed, names)
        except REFUSALS:
            return None

    def missing_value(self, name: str) -> Any:
        """Return the default that the field `name` gets if a row lacks it, or None if it has no default."""
        default = self._records.fields[name].default
        return None if default is None else default()

    def with_defaults(self, found: dict[str, Any], names: Collection[str]) -> dict[str, Any]:
        """Add defaults to `found` for the `names` that it lacks. Raises RowError if such a field has no default."""
        if len(found) == len(names):
            return found
        for name in names:
            if name not in found:
                default = self._records.fields[name].default
                if default is None:
                    raise self._records.error("is missing in a stored row and has no default", name)
                found[name] = default()
        return found


def _checked_renames(records: Records[Any], renamed: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of `renamed`. Raises SchemaError if it does not fit the class."""
    if renamed and records.field_numbers:
        raise SchemaError(f"table {records.table!r}: protobuf finds fields by number: leave out renamed")
    for old, new in renamed.items():
        if new not in records.fields:
            raise SchemaError(
                f"table {records.table!r}: renamed={{{old!r}: {new!r}}} names a field that does not exist"
            )
        if old in records.fields:
            raise SchemaError(f"table {records.table!r}: renamed has the old name {old!r}, but the class still has it")
    return dict(renamed)
