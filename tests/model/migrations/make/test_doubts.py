"""`make` refuses, asks or notes where the classes alone cannot show that a change is safe."""

import datetime
import enum
from typing import Annotated, Any

import pydantic
import pytest

from pytikv.model import SchemaError
from tests.model.migrations.make.folders import model, table

Card = model("Card", number=(str, ""))


@pytest.mark.parametrize(("old", "gained"), [(dict[str, Any], Card), (Card, dict[str, Any]), (tuple[int], list[int])])
def test_a_union_cannot_gain_a_type_that_is_stored_like_its_values(folder, old, gained):
    folder.make(table(model(id=int, x=old)))
    with pytest.raises(SchemaError, match="could be read as"):
        folder.make(table(model(id=int, x=gained | old)))


def test_the_fill_of_a_text_is_not_guessed(folder):
    folder.make(table(model(id=int, site=pydantic.HttpUrl)))
    with pytest.raises(SchemaError, match=r"its class must accept.*\nPass values={'made\.site'"):
        folder.make(table({}), drops=["made.site"])
    _, after = folder.make(table({}), drops=["made.site"], values={"made.site": "https://example.org/"})
    assert after == ['DropField("made", "site", fill="https://example.org/")']


def test_a_new_serializer_gets_its_own_advice(folder):
    folder.make(table(model(id=int, day=datetime.date)))
    with pytest.raises(SchemaError, match="when_used='json'"):
        folder.make(table(model(id=int, day=Annotated[datetime.date, pydantic.PlainSerializer(str)])))


@pytest.mark.parametrize(("names", "is_noted"), [("LOW MIDDLE TOP", True), ("LOW HIGH TOP", False)])
def test_a_new_name_of_a_number_is_noted_beside_a_new_member(folder, names, is_noted):
    folder.make(table({"level": enum.IntEnum("Level", "LOW HIGH")}))
    folder.make(table({"level": enum.IntEnum("Level", names)}))
    assert ("Stored values stay" in folder.text) == is_noted


@pytest.mark.parametrize("default", [float("inf"), float("nan")])
def test_a_new_field_needs_a_missing_value_that_json_can_store(folder, default):
    folder.make(table({}))
    with pytest.raises(SchemaError, match=r"JSON cannot store.*--value made\.limit="):
        folder.make(table({"limit": (float, default)}))
    folder.make(table({"limit": (float, default)}), values={"made.limit": 1e9})


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("options", [{"index": ["at"]}, {"index": [("at", "id")]}, {"expires": "at"}])
def test_the_value_for_the_rows_of_the_other_release_must_suit_its_index(folder, options, is_dropped):
    tables = [table({}), table({"at": datetime.datetime}, **options)]
    old, new = reversed(tables) if is_dropped else tables
    drops = ["made.at"] if is_dropped else []
    folder.make(old)
    with pytest.raises(SchemaError, match=r"time zone.*--value made\.at="):
        folder.make(new, drops=drops, values={"made.at": "2999-01-01T00:00:00"})
    folder.make(new, drops=drops, values={"made.at": "2999-01-01T00:00:00Z"})


def test_a_drop_names_the_first_default_because_the_old_release_will_read_it(folder):
    folder.make(table({"role": (str, "admin")}))
    assert folder.make(table({"role": (str, "user")})) == ([], [])
    folder.make(table({}), drops=["made.role"])
    assert 'reads "admin"' in folder.text
