"""Decode the description that pytikv 0.6 or earlier has stored for a table. No I/O.

The value does not contain the table's name and prefix, so a copy of the table can use it as it is.
docs/reference/table-format.md describes it.
"""

import base64
import enum
import json
import typing
import zlib
from collections.abc import Iterable
from typing import Any, Final

from pytikv.model.errors import SchemaError
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import arms, class_of, wire_names_of
from pytikv.model.schema.definition.description import Description, FieldDescription, IndexDescription, RefDescription
from pytikv.model.schema.definition.field_types import Schema
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import Part

FORMAT: Final = 1

_OF_FIELD: Final = ("default", "x-name", "x-number", "x-absent", "x-field-code")


def checksum(data: bytes) -> str:
    """Return 16 hex digits that identify some bytes."""
    # Two checksums are enough against accidental collisions, and hashlib would load OpenSSL in the first write.
    return f"{zlib.crc32(data):08x}{zlib.crc32(data[::-1]):08x}"


def object_schema(fields: Iterable[FieldDescription]) -> dict[str, Any]:
    """Return the JSON Schema of a record with these fields."""
    members: dict[str, Any] = {}
    required = []
    for field in fields:
        member = members[field.stored_name] = dict(field.schema)
        if field.default:
            member["default"] = field.default[0]
        if field.name != field.stored_name:
            member["x-name"] = field.name
        words = {"x-number": field.number, "x-absent": field.may_be_absent}
        member |= without_empty(words)
        if field.is_required:
            required.append(field.stored_name)
    return {"type": "object", "properties": members, "required": required}


def fields_in(record: Schema) -> list[FieldDescription]:
    """Return the fields of a result of `object_schema`."""
    required = set(record.get("required", ()))
    return [
        FieldDescription(
            member.get("x-name", name),
            name,
            {word: value for word, value in member.items() if word not in _OF_FIELD},
            name in required,
            (member["default"],) if "default" in member else (),
            member.get("x-number", 0),
            bool(member.get("x-absent")),
        )
        for name, member in record["properties"].items()
    ]


def decode(value: bytes, place: TableLocation) -> Description:
    """Decode the stored value of a table. Raises SchemaError if it is damaged, or has a later format."""
    name = place.name
    try:
        held = json.loads(value)
        if held["format"] == FORMAT:
            return _description(held, place)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise SchemaError(f"table {name!r} has a damaged description ({error!r}): restore it from a backup") from error
    raise SchemaError(f"table {name!r} has a description of format {held['format']!r}: upgrade pytikv")


def _description(held: Any, place: TableLocation) -> Description:
    return Description(
        name=place.name,
        prefix=place.prefix,
        keys=place.keys,
        key=parts_of(held["key"]),
        shards=int(held.get("shards", 0)),
        codec=held["codec"],
        compress=bool(held.get("compress")),
        fields={field.name: field for field in fields_in(held["fields"])},
        definitions=dict(held["fields"].get("$defs", {})),
        has_extras=bool(held["fields"].get("additionalProperties")),
        indexes={index: _index(index, form) for index, form in held.get("indexes", {}).items()},
        groups={group: tuple(fields) for group, fields in held.get("groups", {}).items()},
        expires=held.get("expires"),
        version=int(held.get("version", 0)),
        upgrades=tuple(map(int, held.get("upgrades", ()))),
        renamed=dict(held.get("renamed", {})),
        revision=held.get("revision"),
        updated=held.get("updated"),
        refs=tuple(
            RefDescription(tuple(ref["fields"]), ref["parent"], ref["on_delete"]) for ref in held.get("refs", ())
        ),
        ids=held.get("ids"),
        message=held.get("message", ""),
        descriptor=base64.b64decode(held.get("descriptor", "")),
        has_meanings=bool(held.get("meanings")),
        digest=held.get("digest", ""),
        earlier=tuple(held.get("earlier", ())),
    )


def _index(name: str, form: Any) -> IndexDescription:
    is_unique, is_partial = bool(form.get("unique")), bool(form.get("partial"))
    covering = tuple(form.get("covers", ()))
    return IndexDescription(name, parts_of(form["fields"]), is_unique, covering, form.get("each"), is_partial)


def part_texts(parts: Iterable[Part]) -> list[str]:
    """Return the field names of `parts` as the catalog stores them: a descending part begins with `-`."""
    return [f"-{part.field}" if part.is_descending else part.field for part in parts]


def parts_of(texts: Iterable[str]) -> tuple[Part, ...]:
    """Parse field names such as `["city", "-age"]` into parts. A leading `-` means descending."""
    return tuple(Part(text.removeprefix("-"), text.startswith("-")) for text in texts)


def without_empty(members: dict[str, Any]) -> dict[str, Any]:
    """Leave out the members that are false, 0 or empty."""
    return {name: value for name, value in members.items() if value}


# --- digests ----------------------------------------------------------------------------------------------------------


def fields_digest(cls: type) -> str:
    """Return a digest of the fields and types of `cls`, at any depth. It ignores defaults and code."""
    return checksum(ascii(_shape(cls, [])).encode())


def _shape(hint: Any, seen: list[Any]) -> list[object]:
    # Python caches unions that differ only in their order, so that order may differ between processes.
    return [_shape_of_arm(arm, seen) for arm in sorted(arms(hint), key=_name)]


def _name(arm: Any) -> str:
    # The module is left out, because a worker knows the main module under another name.
    return getattr(class_of(arm), "__name__", "")


def _shape_of_arm(arm: Any, seen: list[Any]) -> object:
    if arm in seen:
        return seen.index(arm)
    seen.append(arm)
    if typing.get_origin(arm) is typing.Literal:
        return sorted(map(repr, typing.get_args(arm)))
    if isinstance(arm, enum.EnumType):
        members: Any = arm.__members__
        return [(name, one.value if isinstance(one.value, (str, int)) else None) for name, one in members.items()]
    if (view := view_of(arm)) is not None:
        stored = wire_names_of(view.cls)
        return [(stored.get(field.name, field.name), _shape(field.hint, seen)) for field in view.fields]
    return _name(arm), [_shape(one, seen) for one in typing.get_args(arm)]
