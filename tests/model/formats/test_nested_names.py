"""A load stops before it drops a name within a field, from every kind of source."""

import csv
import dataclasses
import json
from typing import Annotated, Any

import msgspec
import pyarrow
import pydantic
import pytest
from google.protobuf.type_pb2 import Type
from typing_extensions import TypedDict

from pytikv.model import Table
from pytikv.model.bulk import load
from tests.support.load_reports import load_report, stopped_load
from tests.support.record_kinds import KINDS, record_class

TYPO = {"town": "Oslo"}
REFUSAL = "the source has 'value.town', which the class would drop"


@dataclasses.dataclass
class Home:
    city: str = ""


class HomeDict(TypedDict, total=False):
    city: str


class HomeModel(pydantic.BaseModel):
    city: str = ""


class Checked(HomeModel):
    check = pydantic.model_validator(mode="after")(lambda home: home)


def translated(given):
    return {"city": given["town"]} if isinstance(given, dict) and "town" in given else given


class Translating(HomeModel):
    translate = pydantic.model_validator(mode="before")(staticmethod(translated))


class Open(HomeModel, extra="allow"):
    pass


@pydantic.with_config(extra="allow")
class OpenDict(HomeDict):
    pass


class Aliased(pydantic.BaseModel):
    city: str = pydantic.Field("", alias="town")


class Renamed(msgspec.Struct, rename={"town": "t"}):
    town: str = ""


@pytest.fixture(params=["dicts", "jsonl", "csv", "arrow"])
def source(request, tmp_path):
    """Return a function that makes a source of some dicts."""

    def make(rows):
        if request.param == "dicts":
            return rows
        if request.param == "arrow":
            return pyarrow.Table.from_pylist(rows)
        path = tmp_path / f"rows.{request.param}"
        with path.open("w") as out:
            if request.param == "csv":
                csv.writer(out).writerows([rows[0], *(map(json.dumps, row.values()) for row in rows)])
            else:
                out.write("\n".join(map(json.dumps, rows)))
        return path

    return make


def table_of(kind, hint, prefix=b""):
    return Table("row", record_class(kind, id=(int, 1), value=(hint | None, None)), key="id", prefix=prefix)


@pytest.mark.parametrize("kind", KINDS)
def test_a_name_in_any_row_stops_the_load(db, source, kind):
    table = table_of(kind, list[record_class(kind, city=(str | None, None))])
    values = [[], [{"city": "Rome"}], [TYPO], [TYPO]]
    rows = source([{"id": at, "value": one} for at, one in enumerate(values, 1)])
    assert REFUSAL in str(stopped_load(db, table, rows).error)
    report = load(db, table, rows, drop_columns=["value.town"])
    assert (report.rows, report.notes) == (4, [])


@pytest.mark.long(on_tikv=True)
def test_a_load_stops_exactly_if_a_value_would_be_dropped(db, source):
    before = Annotated[HomeModel, pydantic.BeforeValidator(translated)]
    of_models = [Home, HomeDict, HomeModel | int, Checked, Translating, before, Open, OpenDict, Aliased]
    cases = [("pydantic", hint) for hint in of_models]
    cases += [("dataclass", hint) for hint in (Home, HomeDict, HomeModel, Translating, Renamed, dict[str, Any])]
    for at, (kind, hint) in enumerate(cases):
        table = table_of(kind, dict[str, hint], b"%d/" % at)
        rows = source([{"id": 1, "value": {"first": TYPO}}])
        is_refused = REFUSAL in str(load_report(db, table, rows).error)
        assert load(db, table, rows, drop_columns=True).rows == 1, hint
        assert is_refused == ("Oslo" not in repr(table.get(db, 1))), hint


def test_a_message_drops_no_name_in_silence(db, source):
    table = Table("row", Type, key="name")
    assert load(db, table, source([{"name": "a", "fields": [{"typeUrl": "b"}]}])).rows == 1
    report = stopped_load(db, table, source([{"name": "a", "fields": [TYPO]}]))
    assert "town" in str([report.error, report.errors])


def test_the_number_of_names_in_the_error_is_limited(db):
    report = stopped_load(db, table_of("dataclass", Home), [{"id": 1, "value": dict.fromkeys(map(str, range(500)))}])
    assert "'value.19' and 480 more, which" in str(report.error)


@pytest.mark.parametrize("kind", ["dataclass", "struct"])
def test_a_field_called_model_config_is_not_taken_for_the_settings_of_pydantic(db, kind):
    run = record_class(kind, model_config=(str, "small"))
    table = table_of(kind, run)
    rows = [{"id": 1, "value": {"model_config": "large", **TYPO}}]
    assert REFUSAL in str(stopped_load(db, table, rows).error)
    load(db, table, rows, drop_columns=["value.town"])
    assert table.get(db, 1).value == run(model_config="large")
