"""A declaration becomes a description, and so does the JSON that earlier versions have stored."""

import dataclasses
import json
import typing

import pydantic
import pytest

from pytikv.model import SchemaError, Table
from pytikv.model.schema.definition.description import IndexDescription
from pytikv.model.schema.definition.field_types import type_text, union
from pytikv.model.schema.definition.stored_description import decode, parts_of
from pytikv.model.storage.location import TableLocation
from pytikv.proto import metapb_pb2
from tests.model.schema.definition.classes import FIELDS, KINDS


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_class_has_the_same_types(kind):
    description = Table("described", KINDS[kind], key="id").description
    assert {name: description.type_text(field.schema) for name, field in description.fields.items()} == {
        name: one[1] for name, one in FIELDS.items()
    }


def test_every_option_of_the_stored_form_is_decoded():
    held = {
        "format": 1,
        "key": ["-shop", "id"],
        "shards": 4,
        "codec": "msgpack",
        "compress": True,
        "version": 3,
        "upgrades": [1],
        "fields": {
            "type": "object",
            "properties": {
                "shop": {"type": "string"},
                "id": {"anyOf": [{"type": "integer"}, {"type": "null"}]},
                "until": {"anyOf": [{"type": "string", "format": "date-time"}, {"type": "null"}], "default": None},
                "token": {"type": "string", "format": "uuid", "x-field-code": {"factory": "0123456789abcdef"}},
                "tags": {"type": "array", "items": {"type": "string"}, "default": []},
                "photo": {"type": "string", "contentEncoding": "base64", "default": "/w=="},
                "rev": {"type": "integer", "default": 0},
            },
            "required": ["shop", "id"],
        },
        "properties": {"initial": {"type": "string"}},
        "indexes": {
            "initial": {"fields": ["initial"]},
            "tags": {"fields": ["tags"], "each": "tags", "partial": True},
            "token": {"fields": ["token"], "unique": True, "covers": ["rev"]},
            "until": {"fields": ["until"]},
        },
        "groups": {"large": ["photo"]},
        "renamed": {"labels": "tags"},
        "expires": "until",
        "revision": "rev",
        "ids": "order",
        "code": {
            "index initial": "0123456789abcdef",
            "index tags": "0123456789abcdef",
            "upgrade 1": "0123456789abcdef",
        },
        "meanings": True,
        "digest": "fedcba9876543210",
    }
    one = decode(json.dumps(held).encode(), TableLocation("order", b"", is_text=False))
    assert (one.key, one.groups, one.upgrades) == (parts_of(["-shop", "id"]), {"large": ("photo",)}, (1,))
    for option in ("shards", "codec", "compress", "version", "renamed", "expires", "revision", "ids"):
        assert getattr(one, option) == held[option]
    assert one.indexes["token"] == IndexDescription("token", parts_of(["token"]), is_unique=True, covering=("rev",))
    assert one.indexes["tags"] == IndexDescription("tags", parts_of(["tags"]), each="tags", is_partial=True)
    assert {
        name: (one.type_text(field.schema), field.is_required, field.default) for name, field in one.fields.items()
    } == {
        "shop": ("str", True, ()),
        "id": ("int | None", True, ()),
        "until": ("datetime | None", False, (None,)),
        "token": ("UUID", False, ()),
        "tags": ("list[str]", False, ([],)),
        "photo": ("bytes", False, ("/w==",)),
        "rev": ("int", False, (0,)),
    }


def test_types_that_contain_themselves_and_defaults_that_json_lacks():
    class Tree(pydantic.RootModel):
        root: "list[Tree] | dict[str, Tree] | int"

    class Odd(pydantic.BaseModel):
        id: int
        tree: Tree
        any: pydantic.JsonValue = None
        ratio: float = float("nan")
        mark: object = object()

    description = Table("described-odd", Odd, key="id", codec="msgpack").description
    assert description.type_text(description.fields["tree"].schema) == "dict[str, Any] | int | list[Any]"
    assert [repr(field.default) for field in description.fields.values()] == ["()", "()", "(None,)", "(nan,)", "()"]


def test_a_message_is_described_with_its_descriptor():
    description = Table("described-region", metapb_pb2.Region, key="id").description
    assert description.type_text(description.fields["peers"].schema) == "list[Peer]"
    assert (bool(description.descriptor), description.fields["peers"].number) == (True, 5)


@pytest.mark.parametrize(
    ("value", "text"),
    [(b"\xff", "damaged"), (b"[]", "damaged"), (b'{"format":1}', "damaged"), (b'{"format":2}', "upgrade pytikv")],
)
def test_an_unreadable_description_is_named(value, text):
    with pytest.raises(SchemaError, match=f"table 'user' .*{text}"):
        decode(value, TableLocation("user", b"", is_text=False))


def test_the_type_of_a_map_s_keys_does_not_constrain_their_json():
    cls = dataclasses.make_dataclass("Counts", [("id", int), ("by_hour", dict[int, int])])
    schema = Table("counts", cls, key="id").description.fields["by_hour"].schema
    # A validator applies `propertyNames` to the names, which are texts, so it would refuse every row.
    assert schema == {"type": "object", "additionalProperties": {"type": "integer"}, "x-keys": {"type": "integer"}}


@pytest.mark.parametrize("hint", [typing.Any, object, typing.TypeVar("hint")])
def test_a_field_that_may_hold_anything_has_an_empty_schema(hint):
    cls = dataclasses.make_dataclass("Open", [("id", int), ("value", hint)])
    assert Table("described-open", cls, key="id").description.fields["value"].schema == {}


def test_a_union_has_each_alternative_once_whatever_the_order_of_its_keywords():
    date, null = {"type": "string", "format": "date"}, {"type": "null"}
    same = dict(reversed(date.items()))
    assert union([null, date, same]) == {"anyOf": [date, null]}


def test_containers_are_shown_as_python_writes_them():
    for words, wanted in [
        ({}, "list[Any]"),
        ({"uniqueItems": True}, "set[Any]"),
        ({"x-tuple": True}, "tuple[Any, ...]"),
    ]:
        assert type_text({"type": "array", **words}) == wanted
