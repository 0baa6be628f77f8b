"""What a codec stores for classes with their own serializers and validators, and what it reads from older bodies."""

import collections.abc
import dataclasses
import datetime
import enum
import logging
import threading
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest
from pydantic import BeforeValidator, PlainSerializer

from pytikv.model import RowError, SchemaError
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.fields import view_of
from pytikv.model.records.kinds import records_of
from pytikv.proto import metapb_pb2 as metapb


def codec_of(cls):
    return RowCodec(records_of(cls, "row"), "json", plain=True)


def model(hint, default=..., **config):
    return pydantic.create_model("Row", __config__=config, value=(hint, default))


def stored(record):
    codec = codec_of(type(record))
    body = codec.encode(codec.check_for_write(record)[0])
    assert codec.decode_one(body) == record
    return msgspec.json.decode(body)


def test_a_field_is_stored_in_the_first_form_that_comes_back():
    split = BeforeValidator(lambda text: str(text).split(","))
    for cls, given, expected in [
        (model(pydantic.Json[list[int]]), "[1]", "[1]"),
        (model(pydantic.Json[list[int]], pydantic.Field(exclude=True)), "[1]", "[1]"),
        (model(pydantic.RootModel[pydantic.Json[list[int]]]), "[1]", "[1]"),
        (model(Annotated[list[str], split, PlainSerializer(",".join, when_used="json")]), "a,b", "a,b"),
        (model(Annotated[int, PlainSerializer(str)]), 5, "5"),
        (model(Annotated[int, PlainSerializer(str, when_used="json")]), 5, 5),
        (model(Annotated[int, PlainSerializer(lambda value: "***")]), 5, 5),
        (model(Annotated[int, PlainSerializer(lambda value: 1 / 0)]), 5, 5),
        (model(Annotated[Decimal, PlainSerializer(float)]), "1.50", "1.50"),
    ]:
        record = cls(value=given)
        assert stored(record) == {"value": expected}
        codec = codec_of(cls)
        assert codec.stored_fields([codec.encode(record)], ["value"]) == {"value": record.value}


def reshaping(serialize):
    class Row(pydantic.BaseModel):
        value: int
        other: int = 0

        @pydantic.model_serializer
        def dump(self):
            return serialize(self.value)

        @pydantic.model_validator(mode="before")
        @classmethod
        def restore(cls, data):
            return {"value": data["v"]} if "v" in data else data

    return Row


def test_the_shape_of_a_models_serializer_is_stored_only_if_it_is_its_own_and_comes_back():
    assert stored(reshaping(lambda value: {"v": value})(value=1)) == {"v": 1, "value": 1, "other": 0}
    for serialize in (
        lambda value: {"v": value + 1},
        lambda value: {"w": value},
        lambda value: {"value": value},
        lambda value: {"value": value, "other": 0, "more": 1},
        str,
    ):
        assert stored(reshaping(serialize)(value=1)) == {"value": 1, "other": 0}


def test_a_reshaped_body_is_read_whole():
    codec = codec_of(reshaping(dict))
    assert codec.stored_fields([b'{"v":1}'], ["value", "other"]) == {"value": 1}
    with pytest.raises(RowError, match="field 'value'"):
        codec.decode_one(b'{"v":"x","value":1}')


def test_a_single_field_follows_use_enum_values():
    size = enum.Enum("Size", {"SMALL": "s"})
    for is_set, expected in [(True, "s"), (False, size.SMALL)]:
        codec = codec_of(model(size, use_enum_values=is_set))
        assert codec.decode_fields([b'{"value":"s"}'], ["value"]) == {"value": expected}


def test_a_stored_value_of_another_shape_names_its_field():
    for hint in (list[bytes], dict[str, bytes], model(bytes), bytes):
        with pytest.raises(RowError, match="field 'value'"):
            codec_of(model(hint)).decode_one(b'{"value":5}')


def test_a_pydantic_dataclass_whose_validator_refuses_stored_values_still_gets_defaults_and_its_hook():
    @pydantic.dataclasses.dataclass
    class Row:
        tags: Annotated[list[str], BeforeValidator(lambda text: text.split(","))]
        id: int
        seen: list[int] = pydantic.Field(default_factory=list)

        def __post_init__(self):
            self.tags.sort()

    assert vars(codec_of(Row).decode_one(b'{"id":1,"tags":["b","a"]}')) == {"id": 1, "tags": ["a", "b"], "seen": []}
    assert codec_of(Row).decode_one(b'{"id":1,"tags":"b,a"}').tags == ["a", "b"]
    with pytest.raises(RowError, match="field 'id'"):
        codec_of(Row).decode_one(b'{"tags":[]}')


@pydantic.dataclasses.dataclass
class Lowered:
    name: Annotated[str, pydantic.AfterValidator(str.lower)]


class Holder(NamedTuple):
    part: Lowered


def test_a_pydantic_dataclass_is_validated_within_maps_and_named_tuples():
    codec = codec_of(msgspec.defstruct("Row", [("value", dict[str, Holder])]))
    assert codec.decode_one(b'{"value":{"a":[{"name":"ADA"}]}}').value["a"].part.name == "ada"


def test_a_field_that_the_constructor_does_not_take_is_stored_only_if_it_holds_data():
    data = [Any, Literal[1], list[datetime.date], Holder, enum.Enum("Size", "SMALL")]
    others = [object, type[int], collections.abc.Callable, tuple[logging.Logger, Any], tuple[logging.Logger, Lowered]]
    for hint in data + others:
        cls = dataclasses.make_dataclass("Row", [("value", hint, dataclasses.field(init=False))])
        assert bool(view_of(cls).fields) == (hint in data), hint


def test_a_value_that_cannot_be_encoded_names_its_field_and_is_not_used_up():
    cls, numbers = msgspec.defstruct("Row", ["id", "value"]), iter([1])
    for value, words in [({None: 1}, "keys of a map"), ({(1,): 1}, "keys of a map"), (numbers, "cannot be encoded")]:
        for names in (None, ["id", "value"]):
            with pytest.raises(RowError, match=f"field 'value'.*{words}"):
                codec_of(cls).encode(cls(1, value), names)
    assert list(numbers) == [1]


def test_a_value_that_is_refused_at_its_second_read_is_reported_as_changed():
    cls = model(Annotated[int, pydantic.Field(lt=2), pydantic.AfterValidator(lambda value: value + 1)])
    with pytest.raises(RowError, match="1 would be read as 2"):
        codec_of(cls).check_for_write(cls(value=0))


def test_a_computed_field_is_recognized_in_a_record_that_cannot_be_copied():
    @dataclasses.dataclass
    class Row:
        size: int
        double: int = 0

        def __post_init__(self):
            self.double, self.lock = 2 * self.size, threading.Lock()

    with pytest.raises(RowError, match="is computed by its class"):
        records_of(Row, "row").replace(Row(1), {"double": 5})


def test_parts_of_keys_that_do_not_fit():
    @dataclasses.dataclass
    class Row:
        ratio: float

        @property
        def unknown(self) -> "Missing": ...  # noqa: F821

    records = records_of(Row, "row")
    assert (records.lookup_value("unknown", None), records.classes_of("unknown"), records.part(5)) == (None,) * 3
    for value, words in [(None, "is float or int, so"), ("a", "is float or int, so"), (10**400, "too large")]:
        with pytest.raises(RowError, match=words):
            records.lookup_value("ratio", value)


def test_the_adapter_of_a_message_copies_it():
    records, store = records_of(metapb.Store, "store"), metapb.Store(id=1, address="a", labels=[{"key": "a"}])
    changes = {"labels": [], "address": "", "id": 2}
    assert records.replace(store, changes) == records.create(changes) == metapb.Store(id=2)
    assert (records.with_field(store, "id", 3).id, store.id) == (3, 1)
    with pytest.raises(SchemaError, match="leave out renamed"):
        RowCodec(records, "protobuf", renamed={"host": "address"})
