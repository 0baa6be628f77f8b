"""MongoDB's wrappers are understood at any depth, and objects that only look like them stay."""

import dataclasses
import datetime
import json
import math
import uuid
from decimal import Decimal
from typing import Annotated, Any, Literal, TypedDict

import msgspec
import pydantic
import pytest
from google.protobuf.type_pb2 import Type
from hypothesis import given
from hypothesis import strategies as st

from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.formats.conversion.json_objects import ObjectReader
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.records.kinds import records_of

OID = {"$oid": "0b" * 12}
DAY = datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC)
LEAVES = [
    (str, OID, "0b" * 12),
    (str, {"$numberLong": "7"}, "7"),
    (int, {"$numberLong": "9007199254740993"}, 2**53 + 1),
    (int, {"$numberDouble": "5.0"}, 5),
    (int | None, {"$numberInt": "-1"}, -1),
    (int | str, {"$numberInt": "1"}, 1),
    (Literal[1, 2], {"$numberInt": "2"}, 2),
    (float, {"$numberDouble": "1.250"}, 1.25),
    (float, {"$numberDouble": "-Infinity"}, -math.inf),
    (Decimal, {"$numberDecimal": "0.10000000000000000001"}, Decimal("0.10000000000000000001")),
    (uuid.UUID, {"$uuid": str(uuid.UUID(int=5))}, uuid.UUID(int=5)),
    (datetime.datetime, {"$date": "2026-01-02T00:00:00Z"}, DAY),
    (datetime.datetime, {"$date": {"$numberLong": "-1000"}}, datetime.datetime.fromtimestamp(-1, datetime.UTC)),
    (datetime.date, {"$date": "2026-01-02T00:00:00.000Z"}, DAY.date()),
    (Any, {"$numberLong": "7"}, 7),
    (Any, {"$date": "2026-01-02T00:00:00Z"}, "2026-01-02T00:00:00Z"),
    (dict[str, str], OID, OID),
    (tuple[dict[str, str], datetime.datetime], [OID, {"$date": "2026-01-02T00:00:00Z"}], (OID, DAY)),
    (tuple[float, int], [0.5, {"$numberDouble": "3.0"}], (0.5, 3)),
]
KINDS = {
    "dataclass": lambda **hints: dataclasses.make_dataclass("Doc", hints.items()),
    "struct": lambda **hints: msgspec.defstruct("Doc", hints.items(), rename="upper"),
    "pydantic": lambda **hints: pydantic.create_model("Doc", **{name: (hint, ...) for name, hint in hints.items()}),
}


def read(cls, document):
    texts = RecordConverter(records_of(cls, "doc"))
    return ObjectReader(texts, texts.note)(json.dumps(document))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("leaf", LEAVES, ids=str)
def test_each_wrapper_is_read_at_the_top_and_in_a_list(kind, leaf):
    hint, written, value = leaf
    row = read(KINDS[kind](top=hint, items=list[hint]), {"_id": OID, "top": written, "items": [written]})
    assert (row.top, row.items) == (value, [value])


@pytest.mark.parametrize("kind", KINDS)
@given(st.sampled_from(LEAVES), st.lists(st.sampled_from(["list", "tuple", "dict", "record"]), max_size=4))
def test_a_wrapper_is_read_at_any_depth(kind, leaf, shapes):
    hint, written, value = leaf
    for shape in shapes:
        if shape == "list":
            hint, written, value = list[hint] | None, [written], [value]
        elif shape == "tuple":
            hint, written, value = tuple[hint, ...], [written, written], (value, value)
        elif shape == "dict":
            hint, written, value = dict[str, hint], {"a": written}, {"a": value}
        else:
            hint = KINDS[kind](inner=hint)
            written, value = {"inner": written}, hint(inner=value)
    assert read(KINDS[kind](id=str, value=hint), {"id": OID, "value": written}).value == value


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("hint", [Any, dict, dict[str, Any], dict[str, list[dict[str, str]]]])
def test_objects_that_an_export_may_have_written_stay(kind, hint):
    assert read(KINDS[kind](id=str, value=hint), {"id": "$1", "value": {"a": [OID]}}).value == {"a": [OID]}


def test_types_of_libraries_for_any_json_keep_their_objects():
    assert json.loads(bytes(read(KINDS["struct"](value=msgspec.Raw), {"value": OID}).value)) == OID
    for value in (OID, [OID], {"a": [OID]}):
        assert read(KINDS["pydantic"](value=pydantic.JsonValue), {"value": value}).value == value


def test_a_member_with_the_name_of_a_wrapper_stays():
    reference = TypedDict("reference", {"$oid": str})
    assert read(KINDS["dataclass"](id=str, value=list[reference]), {"id": OID, "value": [OID]}).value == [OID]


def test_a_validator_that_reads_wrappers_gets_them():
    own = Annotated[str, pydantic.BeforeValidator(lambda value: value.get("$oid").upper())]
    assert read(KINDS["pydantic"](id=str, value=list[own]), {"id": OID, "value": [OID]}).value == ["0B" * 12]
    other = Annotated[str, pydantic.BeforeValidator(lambda value: value)]
    assert read(KINDS["pydantic"](id=str, value=list[other]), {"id": OID, "value": [OID]}).value == ["0b" * 12]


def test_a_validator_that_accepts_anything_gets_the_content():
    object_id = Annotated[str, pydantic.BeforeValidator(str)]
    row = read(KINDS["pydantic"](id=object_id, value=list[object_id]), {"id": OID, "value": [OID]})
    assert (row.id, row.value) == ("0b" * 12, ["0b" * 12])


@pytest.mark.parametrize("validator", [lambda value: value.upper(), lambda value: value.get("$oid")])
def test_a_bad_row_is_reported_whichever_form_a_validator_expects(validator):
    cls = KINDS["pydantic"](id=Annotated[str, pydantic.BeforeValidator(validator)], value=int)
    with pytest.raises(RowError, match="value"):
        read(cls, {"id": OID, "value": "many"})


def test_a_message_and_a_root_model_get_nested_values():
    message = read(Type, {"name": OID, "fields": [{"number": {"$numberInt": "3"}}]})
    assert (message.name, message.fields[0].number) == ("0b" * 12, 3)
    assert read(KINDS["pydantic"](value=pydantic.RootModel[list[str]]), {"value": [OID]}).value.root == ["0b" * 12]


@pytest.mark.parametrize("written", [{"$numberLong": "1,2"}, {"$numberDouble": "1.5"}, {"$date": []}, OID | {"a": 1}])
def test_a_wrapper_that_does_not_fit_is_a_bad_row(written):
    with pytest.raises(RowError, match="value"):
        read(KINDS["dataclass"](value=list[int]), {"value": [written]})


def test_a_strict_load_takes_no_wrapper_for_a_dropped_name(db, tmp_path):
    visit = KINDS["dataclass"](at=datetime.datetime)
    table = Table("doc", KINDS["dataclass"](id=str, visits=list[visit]), key="id")
    document = {"_id": OID, "visits": [{"at": {"$date": "2026-01-02T00:00:00Z"}}]}
    (path := tmp_path / "export.jsonl").write_text(json.dumps(document))
    assert load(db, table, path).notes == ["'_id' is read as the field 'id'"]
    assert table.get(db, "0b" * 12).visits == [visit(DAY)]


@pytest.mark.parametrize(("hint", "value"), [(pydantic.AwareDatetime, DAY), (pydantic.PastDate, DAY.date())])
def test_a_date_type_of_pydantic_shows_that_a_document_is_extended(hint, value):
    cls = KINDS["pydantic"](times=list[hint], extra=dict[str, Any])
    record = read(cls, {"times": [{"$date": "2026-01-02T00:00:00Z"}], "extra": {"id": OID}})
    assert (record.times, record.extra) == ([value], {"id": OID["$oid"]})
