"""Errors name the part of the input that is wrong."""

import dataclasses
import uuid

import pydantic
import pytest

from pytikv.model import Index, RowError, SchemaError, Table
from pytikv.model.errors import explained, shown

pytestmark = pytest.mark.protobuf_release

Visit = dataclasses.make_dataclass("Visit", [("user", uuid.UUID), ("page", str), ("tags", list[str])])


def test_a_change_of_a_long_key_shows_the_part_that_changes(db):
    visits, user = Table("visit", Visit, key=("user", "page")), uuid.UUID(int=1)
    visits.put(db, Visit(user, "/products/chairs", []))
    with pytest.raises(RowError, match="from '/products/chairs' to '/products/tables'"):
        visits.update(db, (user, "/products/chairs"), page="/products/tables")


def test_each_must_name_a_field():
    with pytest.raises(SchemaError, match="each=True must be one of its fields"):
        Table("visit", Visit, key="user", index=[Index("tags", each=True)])


def test_values_and_messages_are_cut_only_beyond_their_limits():
    assert shown(10**59) == str(10**59)
    assert shown(10**60) == str(10**59) + "..."
    assert explained(ValueError("x" * 300)) == "x" * 300
    assert explained(ValueError("x" * 301)) == "x" * 300 + "..."


def test_an_error_of_pydantic_is_explained_by_its_first_three_places():
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(list[int]).validate_python([None] * 5)
    assert [part.partition(":")[0] for part in explained(caught.value).split("; ")] == ["0", "1", "2"]
