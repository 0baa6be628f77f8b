"""What pydantic's schema tells about a field, and which decoded values are prepared before it validates them."""

import enum
import functools
import logging
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Annotated, Any, Literal, TypedDict

import pydantic
import pytest
from pydantic import AfterValidator, InstanceOf, PlainSerializer

from pytikv.model import RowError, Table
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds import records_of
from pytikv.model.records.kinds.pydantic.revivers import reviver
from pytikv.model.records.kinds.pydantic.schemas import Traits, field_schemas, has_strict_part, traits_of

Level = enum.Enum("Level", {"LOW": 1, "TEXT": "YQ=="})
Rate = enum.Enum("Rate", {"HALF": Decimal("0.5")})
Name = type("Name", (str,), {})
CHECK, FOR_JSON = AfterValidator(lambda value: value), PlainSerializer(str, when_used="json")


class Small(TypedDict):
    data: bytes


class Large(TypedDict):
    data: str
    size: int


def model(hint, default=..., **config):
    return pydantic.create_model("Row", __config__=config, value=(hint, default))


def codec_of(cls):
    return RowCodec(records_of(cls, "row"), "json", plain=True)


def test_the_traits_of_a_field():
    shared = pydantic.dataclasses.dataclass(type("Shared", (), {"__annotations__": {"x": Annotated[int, CHECK]}}))
    cases = [
        (int, (False, False, False, "")),
        (pydantic.SecretStr, Traits()),
        (InstanceOf[Name], Traits()),
        (Annotated[int, FOR_JSON], Traits()),
        (model(Annotated[int, CHECK]), Traits()),
        (str | list[Annotated[int, CHECK]], Traits(has_validator=True)),
        (tuple[shared, shared], Traits(has_validator=True)),
        (Annotated[int, AfterValidator(functools.partial(max, 0))], Traits(has_validator=True)),
        (Annotated[int, CHECK, FOR_JSON], Traits(has_validator=True, is_encoded=True)),
        (Annotated[int, PlainSerializer(str)], Traits(has_serializer=True, is_encoded=True)),
        (pydantic.Json[int], Traits(is_encoded=True)),
        (pydantic.Base64Str, Traits(is_encoded=True)),
        (logging.Logger, Traits(foreign_class="Logger")),
        (Callable, Traits(foreign_class="Callable")),
        (Iterable[int], Traits(foreign_class="Iterable")),
    ]
    fields = {f"field{at}": hint for at, (hint, _) in enumerate(cases)}
    schemas = field_schemas(pydantic.create_model("Row", __config__={"arbitrary_types_allowed": True}, **fields))
    for schema, (hint, traits) in zip(schemas.values(), cases, strict=True):
        assert traits_of(schema) == traits, hint


def test_a_default_that_looks_like_a_schema_is_none():
    cls = model(dict, {"type": "json", "strict": True})
    assert (traits_of(field_schemas(cls)["value"]), has_strict_part(cls)) == (Traits(), False)
    assert all(map(has_strict_part, [model(str | pydantic.StrictInt), model(int, strict=True), model("Missing")]))


def test_usual_types_need_no_preparation():
    for hint in (str, dict, dict[str, int], Level, Literal["a"], enum.StrEnum("Size", "S"), dict[Literal["a"], int]):
        assert reviver(hint, True, None) is None, hint
    for hint in (bytes, dict[Level, int]):
        assert reviver(hint, False, None) is None, hint


def test_a_decoded_value_is_prepared_for_its_most_likely_type():
    text = "YQ=="
    for hint, found, expected in [
        (bytearray, text, b"a"),
        (int | bytes, "abc", "abc"),
        (bytes | Any, text, text),
        (bytes | Name, text, Name(text)),
        (str | Literal[Level.TEXT], text, Level.TEXT),
        (Literal[Level.LOW] | bytes, text, b"a"),
        (Literal[Level.LOW], 2, 2),
        (Rate, "0.5", Rate.HALF),
        (Rate, "0.7", "0.7"),
        (Name, 5, 5),
        (int | list[bytes], [text], [b"a"]),
        (tuple[str, bytes], [text] * 3, [text, b"a", b"a"]),
        (list | bytes, [text], [text]),
        (dict | bytes, {"a": text}, {"a": text}),
        (dict[Level, bytes], {"1": text}, {Level.LOW: b"a"}),
        (Large | Small, {"data": text}, {"data": b"a"}),
        (Small | Large, {"data": text, "size": 1}, {"data": text, "size": 1}),
        (dict[str, str] | Small, {"data": text}, {"data": b"a"}),
        (int | Small, {"data": text, "new": 1}, {"data": b"a", "new": 1}),
    ]:
        revived = reviver(hint, True, None)(found)
        assert (type(revived), revived) == (type(expected), expected), hint
    assert reviver(dict[Level, bytes | Rate], False, None)({"1": text}) == {"1": text}


def test_stored_values_are_read_by_name_and_without_strictness():
    class Row(pydantic.BaseModel, strict=True):
        a: Decimal = pydantic.Field(alias="b")
        b: bytes = pydantic.Field(alias="a")

    record, body = Row(b=Decimal(1), a=b"a"), b'{"a":"1","b":"YQ=="}'
    assert codec_of(Row).decode_one(body) == record
    assert codec_of(Row).decode_page_fields([body], ("a", "b")) == [dict(record)]
    assert codec_of(model(Row)).decode_fields([b'{"value":%s}' % body], ["value"]) == {"value": record}
    assert records_of(Row, "row").create({"a": "1", "b": b"a"}) == record
    assert records_of(Row, "row").replace(record, {"a": Decimal(2)}).a == 2


def test_a_change_of_a_strict_field_with_an_alias_is_checked():
    cls = model(int, pydantic.Field(0, alias="V"), strict=True)
    with pytest.raises(RowError, match="rejects the change"):
        records_of(cls, "row").replace(cls(), {"value": "2"})


def test_an_encoded_field_has_its_name_and_not_its_alias():
    @pydantic.dataclasses.dataclass
    class Row:
        value: pydantic.Json[list[int]] = pydantic.Field(alias="V")

    for cls, body in [(Row, b'{"value":[1]}'), (model(pydantic.Json, pydantic.Field(alias="V")), b'{"value":"[1]"}')]:
        codec = codec_of(cls)
        assert (codec.encode(cls(V="[1]")), codec.decode_one(body).value) == (body, [1])


def test_a_serializer_is_used_if_its_validator_needs_other_fields():
    class Row(pydantic.BaseModel):
        unit: bytes
        factor: pydantic.Json[int]
        size: int

        @pydantic.field_serializer("size")
        def written(self, size):
            return f"{size * self.factor}{self.unit.decode()}"

        @pydantic.field_validator("size", mode="before")
        @classmethod
        def parsed(cls, text, info):
            return int(text.removesuffix(info.data["unit"].decode())) // info.data["factor"]

    codec, body = codec_of(Row), b'{"factor":"10","size":"50m","unit":"bQ=="}'
    assert codec.encode(Row(unit=b"m", factor="10", size="50m")) == body
    assert codec.decode_fields([body], ["size"]) == {"size": 5}


def test_a_pydantic_dataclass_keeps_a_stored_value_that_would_change_with_each_read():
    @pydantic.dataclasses.dataclass
    class Row:
        lowered: Annotated[str, AfterValidator(str.lower)]
        doubled: Annotated[str, AfterValidator(lambda text: text * 2)]

        def __post_init__(self):
            calls.append(self.lowered)

    calls = []
    assert vars(codec_of(Row).decode_one(b'{"lowered":"A","doubled":"b"}')) == {"lowered": "a", "doubled": "b"}
    codec_of(Row).decode_one(b'{"lowered":"once","doubled":""}')
    assert calls.count("once") == 1


def test_the_error_names_the_field_whose_validator_raises_a_key_error(db):
    country = Annotated[str, AfterValidator(lambda code: {"it": "it"}[code])]
    cls = pydantic.create_model("Row", id=(int, ...), country=(country, ...), name=(str, ""))
    table, row = Table("row", cls, key="id"), cls(id=1, country="it")
    row.country = "xx"
    with pytest.raises(RowError, match=r"country.*does not match the declared type"):
        table.put(db, row)
    assert not table.exists(db, 1)
