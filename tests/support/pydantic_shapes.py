"""A module of tables whose pydantic classes nest, validate and parse their fields in several ways."""

import sys

import pytest

SHAPES = """
import typing, pydantic
from pytikv.model import Table

Inner = pydantic.create_model("Inner", city=(str, ""))

@pydantic.dataclasses.dataclass
class Data:
    city: str = ""

class Checked(Inner):
    @pydantic.model_validator(mode="after")
    def check(self):
        return self

class Row(pydantic.BaseModel, frozen=True):
    id: int
    data: Data | None = None
    union: Inner | list[Inner] | None = None
    checked: Checked | None = None

class Document(pydantic.BaseModel, extra="forbid"):
    id: int
    numbers: pydantic.Json[list[int]] = "[]"
    inner: pydantic.Json[Inner] | None = None
    code: typing.Annotated[str, pydantic.StringConstraints(to_lower=True)] = ""

rows, documents = Table("row", Row, key="id"), Table("document", Document, key="id")
"""


@pytest.fixture
def shapes(tmp_path, monkeypatch):
    (tmp_path / "shapes.py").write_text(SHAPES)
    monkeypatch.setenv("PYTIKV_TABLES", "shapes")
    monkeypatch.syspath_prepend(tmp_path)
    yield __import__("shapes")
    del sys.modules["shapes"]
