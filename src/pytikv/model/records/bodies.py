"""The bodies of stored values: a map by field name in JSON or MessagePack, or a protobuf message. See `codecs`."""

import contextlib
import functools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, cast

from google.protobuf.message import DecodeError, EncodeError, Message

from pytikv.model.errors import SchemaError, explained
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import Field
from pytikv.model.records.hints import HIDDEN_TYPE, member_hints
from pytikv.model.records.libraries import RecordForm, library_of
from pytikv.model.records.nested_defaults import storing_defaults
from pytikv.model.records.renames import resolved, stored_renames, with_old_names

_Decoders = tuple[Callable[[bytes], Any], dict[str, Callable[[bytes], Any]]]
"""The decoder of whole records, and one for each field."""

_Names = tuple[str, ...]

_MAX_PARTS: Final = 64
REFUSALS: Final = (TypeError, ValueError, OverflowError, RecursionError, EncodeError, DecodeError)
"""The errors that codecs raise for unsupported values and invalid bytes. msgspec.EncodeError becomes ValueError."""


class Body[R](ABC):
    """Encodes and decodes the bodies of one codec. Methods raise `REFUSALS`.

    `typed` and `encode_whole` are fast paths, or None. `typed` decodes a body that has exactly the fields of the class.
    `encode_whole` encodes all fields of a record, and may also raise for a record that `encode` can store.
    """

    typed: Callable[[bytes], R] | None = None
    encode_whole: Callable[[Any], bytes] | None = None

    @abstractmethod
    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        """Encode the fields `names` of `record`, or all fields if that is None.

        `is_group` says that the body is for a field group, which omits the fields that the class does not declare.
        """

    @abstractmethod
    def decode(self, bodies: list[bytes], renamed: Mapping[str, str]) -> R:
        """Decode a record from the bodies of its main value and field groups. `renamed` maps old names to new."""

    @abstractmethod
    def decode_fields(self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]) -> dict[str, Any]:
        """Decode only the fields `names` from a row's bodies. Fields that are not stored are omitted."""

    def decode_parts(self, bodies: Sequence[bytes], names: _Names, needed: _Names) -> list[dict[str, Any]] | None:
        """Decode the fields `names` from many rows' bodies, or return None if this codec has no fast path.

        A body that lacks one of the `needed` fields raises an error.
        """
        return None

    def stored_part(self, body: bytes, renamed: Mapping[str, str], names: _Names) -> bytes | None:
        """Return `body` with only the fields `names`, or None if these cannot be decoded without the others."""
        return None

    def present_name(self, stored: str) -> str:
        """Return the name of the class's field that is stored under the name `stored`."""
        return stored

    def unreadable_field(self, body: bytes) -> str:
        """Return the name of the first field in `body` that fails to decode, or an empty string."""
        return ""

    def never_stored(self, field: Field) -> str:
        """Describe which values of `field` this codec can never store, for a warning. Empty if there are none."""
        return ""

    def with_old_names(self, body: bytes, renamed: Mapping[str, str]) -> bytes:
        """Return `body` with each renamed field also stored under its old names, for older releases."""
        return body

    def updated(
        self,
        stored: Sequence[bytes | None],
        before: list[bytes],
        after: list[bytes],
        renamed: Mapping[str, str],
        named: Iterable[str],
    ) -> list[bytes]:
        """Return the bodies to write for an update, given the record's encodings `before` and `after` it.

        Unchanged fields keep their `stored` bytes, unless they are among the `named` fields.
        """
        return after  # protobuf messages keep unknown fields themselves


class _MapBody[R](Body[R]):
    """Maps by field name, in JSON or MessagePack."""

    def __init__(self, records: Records[R], codec: str) -> None:
        import msgspec

        from pytikv.model.records.merging import Merger
        from pytikv.model.records.plain import Plain

        self._plain = plain = Plain(codec, records.cls)
        self._merger = Merger(plain.library, records.cls, runs_code=records.runs_code)
        self._records = records
        self._msgspec_error = msgspec.EncodeError
        self._unset = msgspec.UNSET
        self._defstruct = msgspec.defstruct
        self._asdict: Callable[[Any], dict[str, Any]] = msgspec.structs.asdict
        self._part_decoder = functools.lru_cache(_MAX_PARTS)(self._new_part_decoder)
        self._encode, self._join = storing_defaults(records.cls, plain.encode), plain.encode_unsorted
        self._raw: Callable[[bytes], dict[str, Any]] = plain.decoder(dict[str, msgspec.Raw])
        self._wire_names = records.wire_names
        self._model = model = records.model
        self._stored_names = {self._wire_names.get(name, name): name for name in records.fields}
        try:
            self._typed, self._field_decoders = self._decoders() if model is None else self._model_decoders(model)
        except (TypeError, NotImplementedError) as error:  # the latter for a choice beyond int64
            advice = f". {HIDDEN_TYPE}" if "<member " in str(error) else ""
            raise SchemaError(
                f"table {records.table!r}: the codec {codec} cannot store {records.cls.__name__}: {error}{advice}"
            ) from error
        except RecursionError:
            raise SchemaError(
                f"table {records.table!r}: the codec {codec} cannot store {records.cls.__name__}, because it uses a "
                "type alias that refers to itself. Replace the inner reference with Any, as in "
                "`type Tree = int | list[Any]`, or use a pydantic model"
            ) from None
        self.typed = self._typed
        arguments = [field for field in records.fields.values() if field.is_argument]
        self._is_native = model is None and len(arguments) == len(member_hints(records.cls))
        if self._is_native:
            self.encode_whole = storing_defaults(records.cls, plain.encode_quickly)

    def _decoders(self) -> _Decoders:
        decoder, cls = self._plain.stored_decoder, self._records.cls
        of_fields = {name: decoder(field.hint) for name, field in self._records.fields.items()}
        restore = library_of(cls).restorer(cls)
        if restore is None:
            return decoder(cls), of_fields
        untyped = decoder(Any)

        def validated(body: bytes) -> Any:
            values = {}
            for name, raw in self._raw(body).items():
                try:
                    values[name] = of_fields.get(name, untyped)(raw)
                except ValueError:
                    # A validator may convert an older form of the value. Otherwise pydantic reports it.
                    values[name] = untyped(raw)
            return restore(values)

        return validated, of_fields

    def _model_decoders(self, form: RecordForm) -> _Decoders:
        cls: Any = self._records.cls
        decode, is_json = self._plain.stored_decoder(Any, cls), self._plain.is_json
        of_fields = {name: self._plain.stored_decoder(Any, one.hint) for name, one in self._records.fields.items()}
        is_misread = bool(form.revivers(is_json))

        def field(name: str, raw: bytes) -> Any:
            return form.read_field(name, of_fields[name](raw), is_json=is_json, is_stored=True)

        def whole(body: bytes) -> Any:
            found = form.revived(decode(body), is_json) if is_misread else decode(body)
            return form.validate(found, strict=False, by_name=True, by_alias=False)

        if not form.may_reshape and not library_of(cls).is_root:
            self.encode_whole = lambda record: self._encode(form.dump(record))
        return whole, {name: functools.partial(field, name) for name in self._records.fields}

    def unreadable_field(self, body: bytes) -> str:
        if self._model is not None:
            return self._model.refusing_field(self._plain.decoder(Any)(body), self._plain.is_json)
        for name in self._records.fields:
            try:
                self._fields_one_by_one([body], {}, (name,))
            except (*REFUSALS, LookupError, AttributeError):
                return name
        return ""

    def never_stored(self, field: Field) -> str:
        return self._plain.never_stored(field.name, field.hint)

    def _new_part_decoder(self, names: _Names, needed: _Names) -> Callable[[bytes], Any]:
        """Return a decoder that reads only the fields `names` of a body, without pydantic's validation.

        A field that was not stored becomes UNSET, or raises an error if it is in `needed`.
        """
        # The hints do not say that a field may be unset, because msgspec does not check defaults.
        hints = {name: Any if self._model else self._records.fields[name].hint for name in names}
        fields = [(name, hint) if name in needed else (name, hint, self._unset) for name, hint in hints.items()]
        part = self._defstruct("Part", fields, rename=self._wire_names, kw_only=True)
        return self._plain.stored_decoder(part, self._records.cls)

    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        records, model = self._records, self._model
        try:
            if names is None and self._is_native and type(record) is records.cls:
                return self._encode(record)
            names = records.fields if names is None else tuple(names)
            is_whole = len(names) == len(records.fields)
            if model and model.may_reshape and is_whole and (form := model.reshaped_with_fields(record)):
                return self._encode(form)
            chosen = records.values(record, names)
            if model is None:
                wire = self._wire_names
                chosen = {wire.get(name, name): value for name, value in chosen.items() if value is not self._unset}
            elif records.has_extras and not is_group:
                chosen = {**records.extras(record), **chosen}
            return self._encode(chosen)
        except self._msgspec_error as error:
            raise ValueError(str(error)) from error
        except AttributeError as error:
            raise ValueError(f"a required field is missing: {error}") from error

    def decode(self, bodies: list[bytes], renamed: Mapping[str, str]) -> R:
        # Try with all stored members first, because a validator may convert a member that is no longer a field.
        whole = bodies[0] if len(bodies) == 1 and not renamed else self._join(self._merge(bodies, renamed))
        try:
            return cast("R", self._typed(whole))
        except ValueError:
            if self._records.has_extras or (self._model and self._model.may_reshape):
                raise
        # Perhaps the class forbids unknown fields, and one was removed.
        known = {name: raw for name, raw in self._raw(whole).items() if self.present_name(name) in self._records.fields}
        return cast("R", self._typed(self._join(known)))

    def present_name(self, stored: str) -> str:
        return self._stored_names.get(stored, stored)

    def with_old_names(self, body: bytes, renamed: Mapping[str, str]) -> bytes:
        return self._join(with_old_names(self._raw(body), stored_renames(renamed, self._wire_names)))

    def updated(
        self,
        stored: Sequence[bytes | None],
        before: list[bytes],
        after: list[bytes],
        renamed: Mapping[str, str],
        named: Iterable[str],
    ) -> list[bytes]:
        held, known = self._merge([body for body in stored if body is not None], renamed), self._merge(before, {})
        renames = stored_renames(renamed, self._wire_names)
        named = [self._wire_names.get(name, name) for name in named]
        bodies = []
        for old, new in zip(stored, after, strict=True):
            members = with_old_names(self._merger.members(held, known, self._raw(new), named), renames)
            for name, raw in self._raw(old).items() if old is not None else ():
                if name not in known and name not in renamed and name not in self._stored_names:
                    members.setdefault(name, raw)
            bodies.append(self._join(members))
        return bodies

    def _merge(self, bodies: list[bytes], renamed: Mapping[str, str]) -> dict[str, Any]:
        """Return the undecoded fields of all bodies by their current stored names."""
        merged: dict[str, Any] = {}
        renames = stored_renames(renamed, self._wire_names)
        for body in bodies:
            merged.update(resolved(self._raw(body), renames))
        return merged

    def decode_fields(self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]) -> dict[str, Any]:
        model, names = self._model, tuple(names)
        if len(bodies) == 1 and not renamed and model is None:
            try:
                part = self._asdict(self._part_decoder(names, ())(bodies[0]))
            except REFUSALS:
                pass  # read the fields one by one below, so that the error names the field
            else:
                if self._unset not in part.values():
                    return part
                return {name: value for name, value in part.items() if value is not self._unset}
        elif self._needs_record(names):
            with contextlib.suppress(*REFUSALS, LookupError):
                record: Any = self.decode(bodies, renamed)
                return {name: getattr(record, name) for name in names if name in record.model_fields_set}
        return self._fields_one_by_one(bodies, renamed, names)

    def decode_parts(self, bodies: Sequence[bytes], names: _Names, needed: _Names) -> list[dict[str, Any]] | None:
        parts = list(map(self._asdict, map(self._part_decoder(names, needed), bodies)))
        if self._model is not None:
            for name in dict.fromkeys(needed):
                column = self._model.read_column(name, [part[name] for part in parts], is_json=self._plain.is_json)
                for part, value in zip(parts, column, strict=True):
                    part[name] = value
        return parts

    def stored_part(self, body: bytes, renamed: Mapping[str, str], names: _Names) -> bytes | None:
        if self._needs_record(names):
            return None
        members = self._merge([body], renamed)
        stored_names = [self._wire_names.get(name, name) for name in names]
        return self._join({name: members[name] for name in stored_names if name in members})

    def _needs_record(self, names: _Names) -> bool:
        """Return True if the fields `names` can only be validated together with the rest of the record."""
        model = self._model
        return model is not None and (model.may_reshape or not model.encoded.isdisjoint(names))

    def _fields_one_by_one(
        self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]
    ) -> dict[str, Any]:
        merged = self._merge(bodies, renamed)
        found = {}
        for name in names:
            raw = merged.get(self._wire_names.get(name, name))
            if raw is None:
                continue
            try:
                found[name] = self._field_decoders[name](bytes(raw))
            except REFUSALS as error:
                raise self._records.error(f"cannot be read from a stored row: {explained(error)}", name) from error
        return found


class _ProtobufBody[R](Body[R]):
    """Bodies that are protobuf messages. The concatenated bodies of a row decode as one message."""

    def __init__(self, records: Records[R]) -> None:
        self._records = records
        self._cls = cast("type[Message]", records.cls)
        self.typed = cast("Callable[[bytes], R]", self._cls.FromString)

    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        message = cast("Message", record)
        if names is None:
            return message.SerializeToString(deterministic=True)
        if is_group:
            held = {field.name: value for field, value in message.ListFields()}
            part = self._cls(**{name: held[name] for name in names if name in held})
        else:
            part = self._cls()
            part.CopyFrom(message)
            for name in set(self._records.fields) - set(names):
                part.ClearField(name)
        return part.SerializePartialToString(deterministic=True)

    def decode(self, bodies: list[bytes], renamed: Mapping[str, str]) -> R:
        return cast("R", self._cls.FromString(b"".join(bodies)))

    def decode_fields(self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]) -> dict[str, Any]:
        return self._records.values(self.decode(bodies, renamed), names)

    def stored_part(self, body: bytes, renamed: Mapping[str, str], names: _Names) -> bytes | None:
        return self.encode(self.decode([body], renamed), names, True)


def body_of[R](records: Records[R], codec: str) -> Body[R]:
    """Return the `Body` that implements `codec` for a class. Raises SchemaError if the codec cannot store it."""
    return _ProtobufBody(records) if codec == "protobuf" else _MapBody(records, codec)
