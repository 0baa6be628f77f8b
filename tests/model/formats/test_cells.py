"""What one cell or member becomes in a field of each type: a text, a typed cell, or a member of a JSON object."""

import collections
import dataclasses
import datetime
import enum
import ipaddress
import math
import pathlib
import re
import uuid
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from pytikv.errors import InvalidArgument
from pytikv.files.cells import Code, LongNumber, Unreadable
from pytikv.files.csv_rows import QuotedText
from pytikv.model import RowError
from pytikv.model.formats.conversion.json_objects import ObjectReader
from pytikv.model.formats.conversion.nested_fields import renamer, unknown_members
from pytikv.model.formats.conversion.notations import ValueFormat
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.formats.conversion.round_trip import RoundTripCheck
from pytikv.model.formats.conversion.typed_cells import typed_reader
from pytikv.model.records.kinds import records_of
from pytikv.proto import metapb_pb2 as metapb

NOON = datetime.datetime(2026, 3, 25, 12)
Side = enum.Enum("Side", {"LEFT": "right", "RIGHT": "r", "UP": "NULL"})
Rights = enum.Flag("Rights", "READ WRITE")
Zip = enum.Enum("Zip", {"BOSTON": "02494"})


class Refused(NamedTuple):
    words: str


class Point(TypedDict):
    x: int


class Part(msgspec.Struct, rename="camel", tag="part"):
    in_grams: int = 0


class Loose(msgspec.Struct, tag="loose"):
    in_grams: int = 0


def of_struct(hint, *default, **options):
    return RecordConverter(records_of(msgspec.defstruct("Row", [("value", hint, *default)]), "row"), **options)


def of_model(hint, default=..., **config):
    return RecordConverter(records_of(pydantic.create_model("Row", __config__=config, value=(hint, default)), "row"))


def check(read, given, expected):
    if isinstance(expected, Refused):
        with pytest.raises(InvalidArgument, match=re.escape(expected.words)):
            read(given)
    else:
        assert repr(read(given).value) == repr(expected), given


def test_texts():
    for hint, text, expected in [
        (Side, " RIGHT ", Side.LEFT),
        (Side, "up", Side.UP),
        (Side, "3", Refused("write one of right, r, NULL")),
        (Side | None, QuotedText("NULL"), Side.UP),
        (Side | None, "NULL", None),
        (Zip | None, QuotedText("NULL"), None),
        (Rights, "3", Rights(3)),
        (Rights, "all", Refused("write one of 1, 2")),
        (bytes | None, QuotedText(""), b""),
        (bytes, "YQ==!", Refused("base64")),
        (int | None, QuotedText(""), None),
        (list[int] | None, QuotedText(""), None),
        (pathlib.Path | None, QuotedText("NULL"), pathlib.Path("NULL")),
        (pathlib.Path, "[a]", pathlib.Path("[a]")),
        (str, "NULL", "NULL"),
        (uuid.UUID, "x", Refused("32 hexadecimal digits")),
        (Decimal, "ten", Refused("write a number as")),
        (Annotated[int, msgspec.Meta(ge=1)], "1.0", 1),
        (Annotated[int, msgspec.Meta(ge=1)], "0", Refused(">= 1")),
        (datetime.timedelta, "90", datetime.timedelta(seconds=90)),
        (datetime.timedelta, "long", Refused("write a duration as")),
        (int | list[int], "[1]", [1]),
        (int | list[int], "1", 1),
        (int | list[int], "one", Refused("cannot be 'one'")),
        (list[float], '["-Infinity"]', [-math.inf]),
        (list[int], '["1"]', Refused("Expected `int`")),
    ]:
        check(of_struct(hint).columns(["value"]).one, [text], expected)


def test_texts_for_a_model():
    for hint, text, expected in [
        (Any, "[1]", [1]),
        (Any, "1", "1"),
        (int | list[int], "[1]", [1]),
        (pathlib.Path, "[1]", pathlib.Path("[1]")),
        (tuple[Decimal, Any], "[0.10000000000000000001,0.5]", (Decimal("0.10000000000000000001"), 0.5)),
        (pydantic.PositiveInt, "0", Refused("field 'value' of table 'row' is invalid")),
    ]:
        check(of_model(hint).columns(["value"]).one, [text], expected)


def test_a_named_null_is_never_a_value_unless_it_is_quoted():
    for field, text, expected in [
        ((str, "default"), "0", "default"),
        ((str,), "0", Refused("is not nullable")),
        ((int | None,), "0", None),
        ((int | None,), QuotedText("0"), 0),
        ((uuid.UUID | None,), QuotedText("0"), None),
    ]:
        check(of_struct(*field, null="0").columns(["value"]).one, [text], expected)


def test_only_a_field_whose_text_is_ambiguous_is_written_as_json():
    twins, with_none = enum.Enum("Twins", {"A": 1, "B": "1"}), enum.Enum("WithNone", {"A": None})
    unclear = [Any, int | str, int | float, twins, with_none, pydantic.RootModel[int], pydantic.Secret[int]]
    clear = [float | None, None, Point, Side, list[int] | dict[str, int], pydantic.IPvAnyAddress, ipaddress.IPv4Network]
    for hint in unclear + clear:
        assert of_model(hint).header == ("value:json" if hint in unclear else "value",), hint


def test_single_values_as_the_command_line_gives_them():
    choices = of_struct(Literal["a", "A", "big", 1])
    assert [choices.value("value", text) for text in ("a", "A", " BIG", "1")] == ["a", "A", "big", 1]
    for text in (" a", "b"):
        with pytest.raises(RowError, match="write one of a, A, big, 1"):
            choices.value("value", text)
    with pytest.raises(RowError, match="has no field 'other'"):
        choices.value("other", "a")
    with pytest.raises(RowError, match=r"in either order: write the date as 2026-03-25$"):
        of_struct(datetime.date).value("value", "03/04/2026")
    assert of_struct(int, 5).value("value", "") is None
    assert of_struct(dict[int, str] | None).element("value", "5") == 5
    assert of_struct(list).element("value", "5") == "5"
    with pytest.raises(RowError, match="cannot contain 'x'"):
        of_struct(list[int]).element("value", "x")


def test_a_value_for_a_condition_has_the_type_of_a_models_field_or_property():
    class Row(pydantic.BaseModel):
        path: pathlib.Path

        @property
        def lasts(self) -> datetime.timedelta: ...

    texts = RecordConverter(records_of(Row, "row"))
    assert texts.compared("path", "a") == pathlib.Path("a")
    assert [texts.compared("lasts", text) for text in ("60", "long")] == [datetime.timedelta(minutes=1), "long"]


def test_texts_for_a_message():
    texts = RecordConverter(records_of(metapb.Store, "store"))
    assert [texts.value("state", text) for text in (" OFFLINE", "2", "-1")] == [metapb.StoreState.Offline, 2, -1]
    assert texts.value("labels", ' [{"key": "a"}]')[0].key == "a"
    for name, words in [("state", "write one of UP, OFFLINE, .*or its number"), ("labels", "write it as JSON")]:
        with pytest.raises(RowError, match=words):
            texts.value(name, "x")
    assert texts.from_mapping({"id": 1, "unknown": 2}) == metapb.Store(id=1)
    with pytest.raises(RowError, match=r"field 'id' .* is invalid"):
        texts.from_mapping({"id": "x"})
    assert texts.to_builtins(metapb.Store()) == {"id": "0"}


def test_typed_cells():
    time, hours = datetime.time, datetime.timedelta(hours=1)
    for hint, cell, expected in [
        (float, 2, 2.0),
        (int | float, 2, 2),
        (float, 2**1022, 2.0**1022),
        (float, -(2**1024) + 1, Refused("cannot hold all its digits")),
        (Decimal, 1e20, Decimal("1e20")),
        (str, 1e20, Refused("lost digits")),
        (uuid.UUID, bytes(16), uuid.UUID(int=0)),
        (uuid.UUID, b"0" * 32, uuid.UUID(int=0)),
        (str, b"0" * 16, "0" * 16),
        (datetime.timedelta, time(2), 2 * hours),
        (datetime.timedelta, time(2, tzinfo=datetime.UTC), Refused("write a duration")),
        (time, 23 * hours, time(23)),
        (time, 25 * hours, Refused("hour")),
        (str, time(2), "02:00:00"),
        (str, hours, "01:00:00"),
        (datetime.datetime, NOON, NOON.replace(tzinfo=datetime.UTC)),
        (Any, NOON.date(), NOON.date()),
        (Any, None, None),
        (Any, "NULL", None),
        (Any, "[1]", "[1]"),
        (str | None, "NULL", None),
        (Point, '{"x":1}', {"x": 1}),
        (list[Any], [NOON], [NOON]),
        (list[Any], (1,), [1]),
        (list[Decimal], [1], [Decimal(1)]),
        (dict[str, int], [("a", 1), ("a", 2)], Refused("Expected `object`")),
        (dict[str, int], [["a", 1]], Refused("Expected `object`")),
        (dict | list, [("a", 1)], [("a", 1)]),
        (Any, Code(2494.0, "02494"), "02494"),
        (int, Code(2494.0, "02494"), 2494),
        (Zip, Code(2494.0, "02494"), Zip.BOSTON),
        (Rights, Code(1.0, "0-1"), Rights.READ),
        (Any, LongNumber(0.1 + 0.2), 0.1 + 0.2),
        (Decimal, LongNumber(0.1 + 0.2), Decimal("0.3")),
        (Any, Unreadable("#N/A", "no value"), Refused("#N/A: no value")),
    ]:
        texts = of_struct(hint, form=ValueFormat(zone=datetime.UTC))
        check(typed_reader(texts, ["value"], {}, has_null_texts=True).one, [cell], expected)


def test_null_in_a_column_of_json_is_none_unless_the_field_may_be_unset():
    for field, expected in [((int | None, 5), None), ((int, 5), 5), ((int | msgspec.UnsetType | None, 5), 5)]:
        reader = typed_reader(of_struct(*field), ["value:json"], {}, has_null_texts=False)
        assert [row.value for row in reader.many([[None], [7]])] == [expected, 7]


def test_json_objects():
    number, digits = of_struct(int, 5), "0.10000000000000000001"
    for texts, text, expected in [
        (number, '{"VALUE":"1 234"}', 1234),
        (number, '{"value":null}', Refused("got `null`")),
        (number, '{"VALUE":null}', Refused("cannot be null")),
        (number, '{"value":-Infinity}', Refused("has -Infinity, which")),
        (number, '{"other":1,"value":[NaN]}', Refused("'value' of table 'row' has NaN or Infinity")),
        (number, "[NaN]", Refused("cannot read the row")),
        (number, "{", Refused("cannot read the row")),
        (number, '{"other":1}', Refused("no member that is a field")),
        (of_struct(int | None, 5), '{"VALUE":null}', None),
        (of_struct(Any, 5), '{"VALUE":null}', None),
        (of_struct(int | str), '{"VALUE":"5"}', "5"),
        (of_struct(int | float), '{"VALUE":"1,5"}', 1.5),
        (of_struct(int | float), '{"VALUE":2}', 2),
        (of_struct(dict), '{"VALUE":{"$oid":"a"}}', {"$oid": "a"}),
        (of_struct(Part), '{"value":{"in_grams":2}}', Part(2)),
        (of_model(Decimal), '{"value":1.50}', Decimal("1.50")),
        (of_model(list[Decimal]), f'{{"value":[{digits}]}}', [Decimal(digits)]),
        (of_model(datetime.date, pydantic.Field(alias="day")), '{"day":"20260325"}', NOON.date()),
    ]:
        check(ObjectReader(texts, texts.note), text, expected)


def test_extra_members_are_kept_or_reported_once():
    for extra, kept, count in [("allow", {"other": 2}, 0), ("ignore", None, 1)]:
        notes = []
        read = ObjectReader(of_model(int, extra=extra), notes.append)
        assert [read(f'{{"{name}":1,"other":2}}').model_extra for name in ("value", "VALUE")] == [kept] * 2
        assert len(notes) == count
        assert list(map(read.texts_in, ['{"VALUE":"a"}', '{"value":1}', "[1]", "{"])) == [["a"], [""], [""], [""]]


def test_the_column_of_extra_members_fills_fields():
    for texts in (of_struct(int, 5), of_model(int, 5, extra="forbid")):
        read = texts.columns(["model_extra:json"]).one
        check(read, ['{"value":1,"other":2}'], 1)
        check(read, ['{"value":"x"}'], Refused("field 'value'"))


def test_a_value_without_json_names_its_field():
    cls = dataclasses.make_dataclass("Row", [("id", int), ("value", Any)])
    with pytest.raises(RowError, match=r"field 'value' .* cannot be written as JSON"):
        RecordConverter(records_of(cls, "row")).to_json(cls(1, object()))


def test_members_that_a_decoder_would_drop():
    def model(field=0, **config):
        return pydantic.create_model("Inner", __config__=config, x=(int, field))

    class Reshaped(pydantic.BaseModel):
        x: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def keep(cls, data): ...

    for hint, value, unknown in [
        (Point | None, {"x": 1, "y": 2}, ["y"]),
        (tuple[Point, ...], [{"x": 1}, {"y": 2}], ["y"]),
        (dict[str, Point], {"any": {"y": 2}}, ["y"]),
        (dict, {"any": {"y": 2}}, []),
        (list, [{"y": 2}], []),
        (Part, {"type": "part", "inGrams": 1, "in_grams": 1}, ["in_grams"]),
        (Part | Loose, {"in_grams": 1}, []),
        (model(pydantic.Field(alias="X")), {"x": 1, "X": 1, "y": 2}, ["y"]),
        (model(extra="allow"), {"y": 2}, []),
        (model(pydantic.Field(validation_alias=pydantic.AliasPath("y", 0))), {"y": [2]}, []),
        (pydantic.RootModel[dict], {"y": 2}, []),
        (Reshaped, {"y": 2}, []),
    ]:
        assert list(unknown_members([hint], value)) == unknown, hint


def test_members_get_their_stored_names_only_where_the_class_is_clear():
    assert renamer(Loose) is None
    for hint, text, expected in [
        (list[Part], '[{"in_grams":1.50,"x":{"in_grams":1}}]', '[{"inGrams":1.50,"x":{"in_grams":1}}]'),
        (Part | None, '{"in_grams":1}', '{"inGrams":1}'),
        (Part, '{"in_grams":1,"inGrams":2}', '{"in_grams":1,"inGrams":2}'),
        (Part | Loose, '{"type":"part","in_grams":1}', '{"type":"part","inGrams":1}'),
        (Part | Loose, '{"type":"loose","in_grams":1}', '{"type":"loose","in_grams":1}'),
        (Part | Loose, '{"in_grams":1}', '{"in_grams":1}'),
    ]:
        assert renamer(hint)(text) == expected


def test_the_name_of_one_field_may_be_the_stored_name_of_another():
    struct = msgspec.defstruct("Row", [("a", int), ("b", int)], rename={"a": "b", "b": "c"})
    model = pydantic.create_model("Row", a=(int, pydantic.Field(alias="b")), b=(int, pydantic.Field(alias="c")))
    for row in ({"a": 1, "b": 2}, {"b": 1, "c": 2}):
        assert RecordConverter(records_of(struct, "row")).from_mapping(row) == struct(1, 2)
        for cls in (struct, model):
            record = ObjectReader(RecordConverter(records_of(cls, "row")), pytest.fail)(
                msgspec.json.encode(row).decode()
            )
            assert (record.a, record.b) == (1, 2)


def test_infinite_numbers_are_written_as_texts():
    texts = of_struct(list[float | None])
    assert texts.to_json(texts.records.cls([math.inf, None, 0.5])) == b'{"value":["Infinity",null,0.5]}'
    texts = of_struct(list[str])
    assert texts.to_cells(texts.records.cls(["é"])) == ['["é"]']


def test_usual_rows_are_converted_at_once_in_any_order_of_columns():
    fields = [("a", int), ("b", list[int], dataclasses.field(default_factory=list)), ("c", float | None, 5.0)]
    for kw_only in (False, True):
        cls = dataclasses.make_dataclass("Row", fields, kw_only=kw_only)
        texts = RecordConverter(records_of(cls, "row"))
        found = texts.columns(["c", "other", "a", "b"]).many([["", "x", "1", "[2]"], ["1,5", "x", "3", ""]])
        assert found == [cls(a=1, b=[2], c=None), cls(a=3, c=1.5)]
        assert texts.columns(["a", "c"]).many([["1", "2"]] * 2) == [cls(a=1, c=2)] * 2
        assert texts.columns(["a"]).many([["1"], ["x"]]) is None


def test_a_column_is_read_with_the_constraints_and_the_form_of_its_cells():
    for hint, form, text, expected in [
        (Annotated[int, msgspec.Meta(ge=1)], ValueFormat(), "0", None),
        (Decimal, ValueFormat(","), "1.250", Decimal(1250)),
        (datetime.datetime, ValueFormat(), "20260325120000", NOON),
        (datetime.datetime, ValueFormat(zone=datetime.UTC), str(NOON), NOON.replace(tzinfo=datetime.UTC)),
        (datetime.date, ValueFormat(zone=datetime.UTC), "2026-03-25", NOON.date()),
        (list[Part], ValueFormat(), '[{"in_grams":2}]', [Part(2)]),
    ]:
        found = of_struct(hint).columns(["value"], {"value": form}).many([[text]] * 2)
        assert (found and found[0].value) == expected, hint


def test_a_missing_column_is_named():
    with pytest.raises(InvalidArgument, match="needs the column 'a', but the columns are x, y:json:"):
        RecordConverter(records_of(msgspec.defstruct("Row", ["a", "b"]), "row")).columns(["x", "", "y:json"])
    with pytest.raises(InvalidArgument, match="needs one of the columns value"):
        of_struct(int, 5).columns(["x"])


def test_an_error_lists_twenty_choices():
    for hint in (enum.Enum("Many", {f"M{at}": at for at in range(1, 30)}), Literal[tuple(map(str, range(1, 30)))]):
        with pytest.raises(RowError, match=r"one of 1, 2, .* 19, 20$"):
            of_struct(hint).value("value", "x")


def test_a_typed_null_is_none_or_the_default_or_an_error():
    for field, expected in [((int | None, 5), None), ((int, 5), 5), ((int,), Refused("is not nullable"))]:
        reader = typed_reader(of_struct(*field), ["value"], {}, has_null_texts=False)
        check(reader.one, [None], expected)
    assert reader.many([[1], [None]]) is None
    check(typed_reader(of_struct(Any), ["value"], {}, has_null_texts=False).one, ["NULL"], "NULL")


def test_a_mapping_is_converted_strictly():
    check(of_struct(int).from_mapping, {"value": "1"}, Refused("Expected `int`"))
    check(of_struct(bytes).from_mapping, {"value": "YQ=="}, b"a")


def test_a_model_gets_bytes_within_a_field_from_base64():
    texts = of_model(list[bytes])
    check(texts.from_json, '{"value":["YQ=="]}', [b"a"])
    check(texts.columns(["value"]).one, ['["YQ=="]'], [b"a"])
    assert texts.compared("value", '["YQ=="]') == [b"a"]


def test_a_message_is_written_with_its_own_names_and_letters():
    texts = RecordConverter(records_of(metapb.Store, "store"))
    assert texts.to_json(metapb.Store(git_hash="é")).decode() == '{"git_hash": "é"}'
    assert ObjectReader(texts, texts.note)('{"ID":1,"labels":null}') == metapb.Store(id=1)
    assert texts.header == texts.fields


def test_a_file_is_read_ahead_only_for_a_text_whose_form_is_open():
    for hint, member, is_read_ahead in [
        (float, '"1.5"', False),
        (float, "1.250", False),
        (float, '"1.250"', True),
        (datetime.datetime, '"2026-03-25 12:00:00.250"', False),
        (datetime.date, '"25/03/2026"', True),
    ]:
        asked = collections.defaultdict(dict)
        ObjectReader(of_struct(hint), pytest.fail, asked.__getitem__)(f'{{"value":{member}}}')
        assert bool(asked) == is_read_ahead, member


def test_an_export_reads_back_one_row_of_plain_values_and_all_of_others():
    for hint, checked in [(int, 1), (Any, 3)]:
        records = of_struct(hint).records
        rows, read_back = list(map(records.cls, range(3))), RoundTripCheck(records, ["value"], "csv")
        assert read_back.sample(rows) == rows[:checked]
    read_back.check(rows[:2], [0, 1, 5], records.cls)
    with pytest.raises(RowError, match="key 2: 2 would be loaded as 5"):
        read_back.check(rows, [0, 1, 5], records.cls)


def test_a_column_of_the_fields_own_class_is_taken_as_it_is():
    for hint, values in [(int | None, [1, None]), (str, ["", "NULL"]), (datetime.datetime, [NOON])]:
        (column,) = typed_reader(of_struct(hint), ["value"], {}, has_null_texts=False).columns
        assert column.cells.many(values) is values


def test_members_are_renamed_within_maps_and_tuples():
    for hint, form in [(dict[str, Part], '{"in_grams":{"%s":1}}'), (tuple[Part, ...] | None, '[{"%s":1}]')]:
        assert renamer(hint)(form % "in_grams") == form % "inGrams"
