"""What the type hints of a class tell: the classes of its values, its members, their names and their defaults."""

import dataclasses
import datetime
import enum
import functools
import types
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    Protocol,
    TypeAliasType,
    TypedDict,
    TypeVar,
)

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2

from pytikv.model.records import hints
from pytikv.model.records.fields import classes_of, has_records, is_flat, property_of, view_of
from pytikv.model.records.kinds.allowlists import _is_read_method, has_plain_defaults, runs_code
from pytikv.model.records.kinds.pydantic.aliases import accepts_aliases, input_names
from pytikv.model.records.kinds.views import kind_of
from pytikv.model.records.nested_defaults import class_defaults, storing_defaults
from pytikv.model.records.renames import names_for, resolved, to_fields

pytestmark = [pytest.mark.python_version, pytest.mark.protobuf_release]

T = TypeVar("T")
Size = enum.Enum("Size", "SMALL")
Part = dataclasses.make_dataclass("Part", [("size", int, 5)])


class Pair(NamedTuple):
    x: int
    y: str = "y"


class Point(TypedDict):
    x: int


class Shaped(Protocol): ...


@dataclasses.dataclass
class Box(Generic[T]):  # noqa: UP046  # users may write this form
    value: T


def aliased(alias, **options):
    return pydantic.create_model("Row", a=(int, pydantic.Field(validation_alias=alias)), b=int, **options)


def test_the_classes_of_a_type_and_whether_they_are_enough_to_check_a_value():
    for hint, classes, flat in [
        (None, (types.NoneType,), True),
        (float | None, (float, int, types.NoneType), True),
        (Size, (Size,), True),
        (int | list[int], (int, list), False),
        (list, (list,), False),
        (Part, (Part,), False),
        (Literal["a", "b"], (str,), False),
        *((hint, (int,), False) for hint in (Annotated[int, ""], NewType("Id", int), TypeAliasType("Id", int))),
        (pydantic.PastDate, (datetime.date,), False),
        *((hint, None, False) for hint in (Any, object, Point, Shaped, T, Final[int], int | Point, pydantic.Json)),
    ]:
        assert (classes_of(hint), is_flat(hint)) == (classes, flat), hint


def test_only_a_class_with_all_marks_of_a_kind_has_fields():
    assert list(map(kind_of, [Part, Pair, Point])) == ["dataclass", "named tuple", "typed dict"]
    alike = [type("Alike", (), {name: ()}) for name in ("DESCRIPTOR", "SerializeToString", "_fields")]
    assert not any(map(kind_of, [*alike, tuple, Part()]))
    assert [has_records(list[hint]) for hint in (Box[int], Point, Size)] == [True, True, False]


def test_all_types_within_a_type_are_reached_once():
    inner = tuple[Pair, ...]
    outer = tuple[bytes, Literal["a"], int, inner, int]
    assert sorted(hints.reachable(outer), key=str) == sorted(
        [outer, inner, Pair, Literal["a"], bytes, int, str], key=str
    )
    assert list(hints.notes_of(Annotated[dict[Literal[0], Annotated[int, 3]], 1, 2] | None)) == [1, 2, 3]


def test_the_names_that_a_model_reads():
    path, choices = pydantic.AliasPath, pydantic.AliasChoices
    for alias, further, accepted in [
        (None, {}, True),
        ("a", {}, True),
        ("b", {"b": "a"}, False),
        (choices("x", "y"), {"x": "a", "y": "a"}, True),
        (path("x", "b"), {"x": ""}, True),
        (choices("x", path("b", 0)), {"x": "a"}, False),
    ]:
        cls = aliased(alias)
        assert (input_names(cls), accepts_aliases(cls)) == ({"a": "a", "b": "b", **further}, accepted)
    assert hints.aliases_of(aliased("a")) == {}
    assert not accepts_aliases(pydantic.create_model("Outer", rows=list[aliased("b")]))


def test_each_record_gets_its_own_default():
    classes = [
        dataclasses.make_dataclass("Row", [("value", list, dataclasses.field(default_factory=list))]),
        msgspec.defstruct("Row", [("value", list, [])]),
        pydantic.create_model("Row", value=(list, [])),
        pydantic.create_model("Row", value=(list, pydantic.Field(default_factory=list))),
    ]
    for (field,) in (view_of(cls).fields for cls in classes):
        field.default().append(1)
        assert (field.default(), field.constant, field.is_required) == ([], ([],), False)
    assert [field.constant for field in view_of(Pair).fields] == [(), ("y",)]


def test_a_model_that_names_an_unknown_class_is_read_whole():
    view = view_of(pydantic.create_model("Row", value=("Missing", ...)))
    assert ([field.name for field in view.fields], runs_code(view)) == (["value"], True)


def test_a_record_with_an_unknown_name_hides_no_other_default():
    broken = msgspec.defstruct("Broken", [("value", "Missing")])
    random = dataclasses.make_dataclass("Random", [("value", Any, dataclasses.field(default_factory=object))])
    assert not has_plain_defaults(view_of(msgspec.defstruct("Row", [("a", random), ("b", broken)])))


def test_fields_of_a_message_that_can_be_unset_allow_none():
    classes = {field.name: field.classes for field in view_of(descriptor_pb2.FileDescriptorProto).fields}
    assert classes["name"] == (str, types.NoneType)
    assert classes["dependency"] == (list,)
    assert classes["options"] == (descriptor_pb2.FileOptions, types.NoneType)


def test_only_a_readable_property_counts_as_a_field():
    class Row:
        unreadable, cached = property(), functools.cached_property(len)

        @property
        def size(self) -> Annotated[int, "cm"]: ...

    assert property_of(Row, "size")[0].hint == Annotated[int, "cm"]
    assert [property_of(Row, name) for name in ("unreadable", "cached", "other")] == [None] * 3


def test_the_methods_that_a_read_may_call():
    def method(self): ...

    members = dict.fromkeys(["__setattr__", "__getattr__", "__repr__", "__private", "public__", "plain"], method)
    members |= {"__version__": 1, "__post_init__": functools.partial(method)}
    for cls in (type("Base", (), members), dataclasses.make_dataclass("Row", [], namespace=members)):
        assert [name for name in members if _is_read_method(cls, name)] == [
            "__setattr__",
            "__getattr__",
            "__post_init__",
        ]


def test_a_descriptor_a_metaclass_or_an_own_validation_is_code():
    for cls in [
        type("Row", (Part,), {"size": property(len)}),
        type("Meta", (type,), {})("Row", (Part,), {}),
        type("Row", (aliased(None),), {"model_validate": classmethod(len)}),
        dataclasses.make_dataclass("Row", [("value", pydantic.PastDate)]),
        pydantic.create_model("Row", value=(int, pydantic.Field(default_factory=lambda data: 1))),
    ]:
        assert runs_code(view_of(cls)), cls


def test_nested_records_store_the_defaults_that_they_were_read_with():
    for hint, form in [(list[Part], b"[%s]"), (dict[str, Part], b'{"a":%s}'), (Box[Part], b'{"value":%s}')]:
        cls, whole = msgspec.defstruct("Row", [("value", hint)]), b'{"value":%s}' % form
        encode = storing_defaults(cls, msgspec.json.encode)
        assert encode(msgspec.json.decode(whole % b"{}", type=cls)) == whole % b'{"size":5}'
    late = ("late", int, dataclasses.field(default=1, init=False))
    unstored = ("_cache", int, dataclasses.field(default=1, init=False))
    fields = ["id", ("size", int, 5), late, unstored]
    for slots, names in [(False, {"size", "late"}), (True, set())]:
        assert class_defaults(dataclasses.make_dataclass("Row", fields, slots=slots)) == names


def test_renames_are_followed_and_the_oldest_name_wins():
    renames = {"a": "c", "b": "c", "x": "y"}
    assert names_for("c", renames) == ["a", "b", "c"]
    assert resolved({"a": 1, "b": 2, "c": 3}, renames) == {"c": 1}
    assert to_fields({"a": "b", "b": "c", "x": "y"}, ["c"]) == {"a": "c", "b": "c"}
    assert to_fields({"a": "b", "b": "a"}, ["a"]) == {"b": "a"}
