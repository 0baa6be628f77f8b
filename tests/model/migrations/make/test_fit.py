"""Which classes may use a schema."""

import enum
from typing import Literal

import msgspec
import pytest

from pytikv.model import Ref, SchemaError
from pytikv.model.migrations import c
from tests.model.migrations.make.folders import fitted, record, table


@pytest.fixture
def schemas(folder):
    kept = {"n": int, "level": enum.Enum("Level", "LOW HIGH"), "home": record(city=str), "userName": str}
    folder.make(table({**kept, "mail": str, "fax": str}, index=["n"], checks={"n": c.n > 0}))
    folder.make(
        table({**kept, "email": str}), renames={"made.mail": "email"}, drops=["made.fax"], values={"made.fax": ""}
    )
    return folder.finished


def test_a_class_may_have_fewer_fields_and_other_limits(schemas):
    view = table({"n": int | None, "email": Literal["a"], "level": int}, checks={"n": c.n > 0})
    assert [field.name for field in fitted(view, schemas).record.omitted] == ["home", "userName"]


def test_a_struct_finds_a_field_by_its_stored_name(schemas):
    view = table(msgspec.defstruct("View", [("id", int), ("user_name", str)], rename="camel"))
    assert fitted(view, schemas).names == {"id": "id", "user_name": "userName"}


def test_both_names_work_until_finish_but_not_together(folder, schemas):
    assert fitted(table({"mail": str}), folder.applied).names["mail"] == "email"
    with pytest.raises(SchemaError, match="are one field"):
        fitted(table({"mail": str, "email": str}), folder.applied)


@pytest.mark.parametrize(
    ("fields", "options", "message"),
    [
        ({"mail": (str, "")}, {}, "'mail' was renamed to 'email'"),
        ({"fax": (str, "")}, {}, "'fax' was dropped"),
        ({"home": record(zip=(str, ""))}, {}, "'home.zip' is not in its schema"),
        ({"n": float}, {}, "has the type int, but is declared as float"),
        ({"level": enum.Enum("Level", "HIGH LOW")}, {}, "LOW has moved"),
        ({"n": int}, {"index": ["n"]}, "the index 'n'"),
        ({"n": int}, {"checks": {"n": c.n > 1}}, "the check 'n'"),
        ({"n": int}, {"revision": "n"}, "revision='n'"),
        ({}, {"refs": {"id": Ref("made")}}, "the reference of id"),
        ({}, {"codec": "msgpack"}, "it has codec='json'"),
    ],
)
def test_what_the_schema_lacks_is_named(schemas, fields, options, message):
    with pytest.raises(SchemaError, match=message):
        fitted(table(fields, **options), schemas)
