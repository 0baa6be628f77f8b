"""A declaration becomes a description, which the store keeps as JSON."""

import dataclasses
import datetime
import json
import typing
import uuid

import pydantic
import pytest

from pytikv.model import Desc, Index, SchemaError, Sequence, Table
from pytikv.model.description.field_types import ranked, type_text, union
from pytikv.model.description.stored_form import decode, digest_of, encode, parts_of
from pytikv.model.description.value import Description, FieldDescription, IndexDescription
from pytikv.model.inferred.description.fingerprints import fingerprint
from pytikv.model.storage.place import Place
from pytikv.proto import metapb_pb2
from tests.model.description.classes import FIELDS, KINDS


def stored_again(description):
    return decode(encode(description), description.place).description


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_class_has_the_same_types(kind):
    description = Table("described", KINDS[kind], key="id").description
    assert {name: description.type_text(field.schema) for name, field in description.fields.items()} == {
        name: one[1] for name, one in FIELDS.items()
    }
    assert stored_again(description) == description


@dataclasses.dataclass
class Order:
    shop: str
    id: int | None
    until: datetime.datetime | None = None
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
    tags: list[str] = dataclasses.field(default_factory=list)
    photo: bytes = b"\xff"
    rev: int = 0

    @property
    def initial(self) -> str:
        return self.shop[:1]


def orders():
    return Table(
        "described-order",
        Order,
        key=(Desc("shop"), "id"),
        unique=[Index("token", covering=["rev"])],
        index=[Index("tags", each="tags", where=bool), "initial"],
        groups={"large": ["photo"]},
        shards=4,
        codec="msgpack",
        compress=True,
        version=3,
        upgrade={1: dict},
        renamed={"labels": "tags"},
        expires="until",
        revision="rev",
        ids=Sequence("order"),
    )


def test_the_stored_form_has_every_option():
    description = orders().description
    assert stored_again(description) == description
    assert json.loads(encode(description)) == {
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
                "token": {"type": "string", "format": "uuid", "x-field-code": {"factory": fingerprint(uuid.uuid4)}},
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
            "index initial": fingerprint([Order.initial.fget]),
            "index tags": fingerprint([bool]),
            "upgrade 1": fingerprint(dict),
        },
        "meanings": True,
        "digest": digest_of(description),
    }


def test_one_declaration_has_one_digest():
    assert digest_of(orders().description) == digest_of(stored_again(orders().description))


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
    assert description.type_text(description.fields["tree"].schema) == "dict[str, Any] | list[Any] | int"
    assert [field.default for field in description.fields.values()] == [(), (), (None,), (), ()]
    assert stored_again(description) == description


def test_a_message_is_described_with_its_descriptor():
    description = Table("described-region", metapb_pb2.Region, key="id").description
    assert description.type_text(description.fields["peers"].schema) == "list[pytikv.metapb.Peer]"
    assert (description.message, description.fields["peers"].number) == ("pytikv.metapb.Region", 5)
    assert stored_again(description) == description


@pytest.mark.parametrize(
    ("value", "text"),
    [(b"\xff", "damaged"), (b"[]", "damaged"), (b'{"format":1}', "damaged"), (b'{"format":2}', "upgrade pytikv")],
)
def test_an_unreadable_description_is_named(value, text):
    with pytest.raises(SchemaError, match=f"table 'user' .*{text}"):
        decode(value, Place("user", b"", is_text=False))


def test_the_type_of_a_map_s_keys_does_not_constrain_their_json():
    cls = dataclasses.make_dataclass("Counts", [("id", int), ("by_hour", dict[int, int])])
    schema = Table("counts", cls, key="id").description.fields["by_hour"].schema
    # A validator applies `propertyNames` to the names, which are texts, so it would refuse every row.
    assert schema == {"type": "object", "additionalProperties": {"type": "integer"}, "x-keys": {"type": "integer"}}


@pytest.mark.parametrize("hint", [typing.Any, object, typing.TypeVar("hint")])
def test_a_field_that_may_hold_anything_has_an_empty_schema(hint):
    cls = dataclasses.make_dataclass("Open", [("id", int), ("value", hint)])
    assert Table("described-open", cls, key="id").description.fields["value"].schema == {}


def test_a_description_stores_no_option_that_it_does_not_use():
    plain = Description(
        name="t",
        key=parts_of(["id"]),
        fields={"id": FieldDescription("id", "id", {})},
        indexes={"x": IndexDescription("x", parts_of(["-id"]))},
    )
    held = json.loads(encode(plain))
    assert held.keys() == {"format", "key", "codec", "fields", "indexes", "meanings", "digest"}
    assert (held["fields"]["properties"], held["fields"]["required"]) == ({"id": {}}, [])
    assert held["indexes"] == {"x": {"fields": ["-id"]}}
    assert decode(encode(plain), plain.place).description == plain
    with pytest.raises(dataclasses.FrozenInstanceError):
        plain.version = 1


def test_a_union_has_each_alternative_once_whatever_the_order_of_its_keywords():
    date, null = {"type": "string", "format": "date"}, {"type": "null"}
    same = dict(reversed(date.items()))
    assert (union([null, date, same]), ranked([date, same])) == ({"anyOf": [date, null]}, [date])


def test_containers_are_shown_as_python_writes_them():
    for words, wanted in [
        ({}, "list[Any]"),
        ({"uniqueItems": True}, "set[Any]"),
        ({"x-tuple": True}, "tuple[Any, ...]"),
    ]:
        assert type_text({"type": "array", **words}) == wanted
