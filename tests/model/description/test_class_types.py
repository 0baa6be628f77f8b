"""The types, defaults and code of a class get the members that docs/reference/table-format.md lists."""

import collections
import dataclasses
import datetime
import decimal
import enum
import pathlib
import re
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Required,
    TypeVar,
)

import msgspec
import pydantic
from google.protobuf import descriptor_pb2, struct_pb2
from typing_extensions import ReadOnly, TypeAliasType, TypedDict

from pytikv.model.description import message_types
from pytikv.model.inferred.description import class_types
from pytikv.model.records.fields import view_of
from tests.model.description.built import BYTES, INT, NULL, TEXT, either, many, ref

T = TypeVar("T")
CODE = "a fingerprint"


@dataclasses.dataclass
class Empty:
    pass


class Slug(str):
    pass


class Stack(list):
    pass


class Pair(NamedTuple, Generic[T]):
    first: T
    second: int = 0


def attributes(cls, **hints):
    return class_types.described(view_of(cls), hints)


def schema_of(hint):
    return masked(attributes(Empty, value=hint)["properties"]["value"])


def masked(value):
    if isinstance(value, dict):
        return {word: dict.fromkeys(one, CODE) if word == "x-code" else masked(one) for word, one in value.items()}
    return list(map(masked, value)) if isinstance(value, list) else value


def test_a_type_is_described_by_what_it_stores():
    own = {"x-code": {"class": CODE}}
    for hint, wanted in [
        (None, NULL),
        (object, {}),
        (T, {}),
        (int | Any, {}),
        (msgspec.UnsetType, {}),
        (TypeVar("Bound", bound=int), INT),
        (TypeVar("Either", str, int), either(INT, TEXT)),
        (Final[NewType("Id", int)], INT),
        (ReadOnly[int], INT),
        (TypeAliasType("Many", list[T], type_params=(T,))[int], many(INT)),
        (TypeAliasType("Many", list[T], type_params=(T,)), many({})),
        (bytearray, BYTES),
        (pathlib.PurePosixPath, TEXT | {"x-class": "PurePosixPath"}),
        (pydantic.IPvAnyAddress, {"x-class": "IPvAnyAddress"}),
        (pydantic.Json, {"x-class": "Json"}),
        (complex, {"x-class": "complex"}),
        (ForwardRef("Later"), {"x-class": "Later"}),
        (re.Pattern[str], {"x-class": "Pattern", "x-declared": {"type": "array", "prefixItems": [TEXT]}}),
        (Slug, TEXT | own),
        (Stack[int], many(INT) | own),
        (tuple, many({}) | {"x-tuple": True}),
        (dict, {"type": "object", "additionalProperties": {}}),
        (collections.Counter[int], {"type": "object", "additionalProperties": {}, "x-keys": INT}),
        (pydantic.RootModel[list[int]], many(INT)),
    ]:
        assert schema_of(hint) == wanted, hint


def test_members_are_described_with_their_stored_values():
    size = enum.Enum("Size", {"S": 1, "L": 2})
    for hint, wanted in [
        (Literal[1, None], either({"enum": [1]}, NULL)),
        (Literal[size.L, None], either({"enum": [2], "x-members": {"L": 2}}, NULL)),
        (Literal[b"a"], BYTES | {"x-code": {"values": CODE}}),
        (enum.Enum("Empty", []), {}),
        (enum.Flag("Mode", {"NONE": 0, "R": 1, "W": 2, "RW": 3}), INT | {"x-members": {"R": 1, "W": 2}}),
        (enum.Flag("Mode", {"W": 2, "ODD": 3}), INT | {"x-members": {"W": 2, "ODD": 3}}),
    ]:
        assert schema_of(hint) == wanted, hint
    assert len(set(schema_of(enum.Enum("Kind", {"A": int, "B": str}))["x-members"].values())) == 2


def test_only_alternatives_that_are_stored_alike_have_a_rank():
    def ranks(hint):
        return {arm.get("format") or arm.get("type", "other"): arm.get("x-rank") for arm in schema_of(hint)["anyOf"]}

    assert ranks(str | int | datetime.date | None) == {"string": 0, "integer": None, "date": 1, "null": None}
    assert ranks(enum.Enum("Kind", {"A": "a"}) | str | int) == {"other": 0, "string": 1, "integer": None}
    assert ranks(str | int | enum.Enum("Kind", {"A": 1})) == {"string": None, "integer": 0, "other": 1}
    assert ranks(Literal["a"] | str) == {"other": None, "string": None}
    assert ranks(dict | Empty) == {"object": 0, "other": 1}


def test_annotations_become_constraints_or_a_fingerprint_unless_they_only_document():
    other = {"x-code": {"annotations": CODE}}
    for notes, wanted in [
        (["a text", msgspec.Meta(title="x"), pydantic.Strict(), pydantic.StringConstraints(strict=True)], {}),
        (["a text", pydantic.Field(gt=1.0, lt=2.5)], {"x-limits": {"gt": 1, "lt": "2.5"}}),
        ([pydantic.Field(le=decimal.Decimal("1.50"))], {"x-limits": {"le": "1.50"}}),
        ([pydantic.Field(pattern=re.compile("a+"))], {"x-limits": {"pattern": "a+"}}),
        ([pydantic.StringConstraints(max_length=3, to_lower=True)], {"x-limits": {"max_length": 3}} | other),
        ([pydantic.Field(validate_default=True)], other),
        ([pydantic.SkipValidation()], other),
        ([Slug], other),
        ([Empty()], other),
    ]:
        assert schema_of(Annotated[str | None, *notes]) == either(TEXT | wanted, NULL), notes
    assert schema_of(Annotated[None, Slug]) == NULL | other
    assert schema_of(Annotated[str, int]) == TEXT | other
    assert attributes(Empty, a=Annotated[str, int]) != attributes(Empty, a=Annotated[str, float])
    assert schema_of(NewType("Age", Annotated[int, msgspec.Meta(ge=0)])) == INT | {"x-limits": {"ge": 0}}


def test_a_record_that_is_stored_as_a_list_has_the_positions_of_its_fields():
    items, members = [TEXT, INT | {"x-code": {"default": CODE}}], {"first": 0, "second": 1}
    assert schema_of(Pair[str]) == {"type": "array", "prefixItems": items, "x-members": members, "x-generic": True}
    assert "x-generic" not in schema_of(Pair)
    point = msgspec.defstruct("Point", [("x", int), ("y", int)], array_like=True, tag="p")
    definition = attributes(Empty, a=point)["definitions"]["Point"]
    assert definition["prefixItems"] == [{"enum": ["p"]}, INT, INT]
    assert definition["x-members"] == {"type": 0, "x": 1, "y": 2}


def test_a_struct_has_its_tag_its_stored_names_and_the_fields_that_it_may_omit():
    def fields(**options):
        cls = msgspec.defstruct("Row", [("a", int), ("b", int, 0), ("c", int | msgspec.UnsetType, 0)], **options)
        return {one.stored_name: one.may_be_absent for one in attributes(cls)["fields"].values()}

    assert fields() == {"a": False, "b": False, "c": True}
    assert fields(omit_defaults=True, rename="upper") == {"A": False, "B": True, "C": True}
    tagged = msgspec.defstruct("Row", [], tag="row", tag_field="kind")
    found = attributes(tagged, a=tagged)
    assert (found["class_words"], found["definitions"]["Row"]["required"]) == ({"x-tag": {"kind": "row"}}, ["kind"])


def test_a_key_of_a_typed_dict_is_required_as_its_mark_or_its_class_says():
    keys = {"a": int, "b": Annotated[Required[int], "a note"], "c": "Annotated[NotRequired[int], 'a note']"}
    keys["d"] = NotRequired[int]
    for total, wanted in [(True, ["a", "b"]), (False, ["b"])]:
        assert attributes(Empty, a=TypedDict("Keys", keys, total=total))["definitions"]["Keys"]["required"] == wanted


def test_a_model_passes_its_setting_for_extra_fields_on_and_a_struct_does_not():
    closed = msgspec.defstruct("Closed", [("inner", Empty)], forbid_unknown_fields=True)
    opened = pydantic.create_model("Opened", inner=Empty, __config__={"extra": "allow"})
    found = attributes(Empty, a=closed, b=opened, c=Empty)
    settings = {name: one.get("additionalProperties") for name, one in found["definitions"].items()}
    assert settings == {"Closed": False, "Empty": None, "Opened": True, "Empty_": True}
    assert found["properties"]["c"] == ref("Empty")


def test_a_default_that_cannot_be_stored_has_a_fingerprint():
    failing = dataclasses.field(default_factory=lambda: int("x"))
    cls = dataclasses.make_dataclass("Row", [("a", float, float("nan")), ("b", Any, int), ("c", int, failing)])
    found = [(one.default, list(one.code)) for one in attributes(cls)["fields"].values()]
    assert found == [((), ["default"]), ((), ["default"]), ((), ["factory"])]


def test_the_code_of_a_model_is_listed_with_the_field_or_the_class_that_it_concerns():
    class Base(pydantic.BaseModel):
        def model_post_init(self, context):
            pass

    class Row(Base, str_to_lower=True, hide_input_in_errors=True, json_schema_mode_override="validation"):
        model_config = pydantic.ConfigDict(model_title_generator=str)
        a: int = 0
        b: int = 0
        _all = pydantic.field_validator("*")(lambda value: value)
        _one = pydantic.field_serializer("a")(lambda value: value)
        _whole = pydantic.model_validator(mode="after")(lambda row: row)

        def __init__(self, **values):
            super().__init__(**values)

        def unused(self):
            pass

    found = attributes(Row)
    assert list(found["class_words"]["x-code"]) == ["__init__", "model_post_init", "setting str_to_lower", "validators"]
    assert [set(one.validators) for one in found["fields"].values()] == [{"serializers", "validators"}, {"validators"}]


def test_descriptors_and_a_metaclass_count_as_code():
    class Meta(type):
        pass

    class Zero:
        def __get__(self, row, cls):
            return 0

    @dataclasses.dataclass
    class Row(metaclass=Meta):
        a: int
        b: int
        c: str = Slug()

    Row.a, Row.b = property(id), Zero()
    found = attributes(Row)
    assert list(found["class_words"]["x-code"]) == ["metaclass"]
    assert [list(one.validators) for one in found["fields"].values()] == [["descriptor"], ["descriptor"], []]


def test_a_message_has_its_defaults_its_required_fields_and_those_that_exclude_each_other():
    files = descriptor_pb2.FileDescriptorSet()
    row = files.file.add(name="t.proto").message_type.add(name="Row", oneof_decl=[{"name": "two"}, {"name": "one"}])
    options = [{"label": "LABEL_REQUIRED"}, {"default_value": "7"}, *({"oneof_index": at} for at in (0, 0, 1))]
    for number, given in enumerate(options, 1):
        row.field.add(name=f"field{number}", number=number, type="TYPE_INT32", **{"label": "LABEL_OPTIONAL"} | given)
    found = message_types.described(view_of(message_types.message_class("Row", files.SerializeToString())), {})
    assert [list(one.code) for one in found["fields"].values()] == [["required"], ["default"], ["oneof"], ["oneof"], []]


def test_a_map_of_a_message_has_the_types_of_its_keys_and_values():
    schema = message_types.described(view_of(struct_pb2.Struct), {})["fields"]["fields"].schema
    keys, values = TEXT | {"x-protobuf": "string"}, ref("google.protobuf.Value")
    assert schema == {"type": "object", "additionalProperties": values, "x-keys": keys}
