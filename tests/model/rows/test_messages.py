"""Errors name the part of the input that is wrong."""

import dataclasses
import uuid

import pytest

from pytikv.model import Index, RowError, SchemaError, Table

Visit = dataclasses.make_dataclass("Visit", [("user", uuid.UUID), ("page", str), ("tags", list[str])])


def test_a_change_of_a_long_key_shows_the_part_that_changes(db):
    visits, user = Table("visit", Visit, key=("user", "page")), uuid.UUID(int=1)
    visits.put(db, Visit(user, "/products/chairs", []))
    with pytest.raises(RowError, match="from '/products/chairs' to '/products/tables'"):
        visits.update(db, (user, "/products/chairs"), page="/products/tables")


def test_each_must_name_a_field():
    with pytest.raises(SchemaError, match="each=True must be one of its fields"):
        Table("visit", Visit, key="user", index=[Index("tags", each=True)])
