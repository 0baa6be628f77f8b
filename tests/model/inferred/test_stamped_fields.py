"""A client refuses a class whose code gives a stored field the present time at each read."""

import pytest

from pytikv.model import SchemaError, Table, plan
from tests.model.description.sources import load
from tests.model.inferred.changed_tables import db

__all__ = ["db"]

HEAD = """\
import dataclasses, datetime as dt, msgspec, pydantic, time
from datetime import date
class Other:
    class date:
        today = staticmethod(lambda: date(2020, 1, 1))
"""
FIELDS = "    id: int\n    day: date | None = None\n    count: int = 0\n"
DATACLASS = "@dataclasses.dataclass\nclass Row:\n" + FIELDS + "    def __post_init__(self):\n        {}"
STRUCT = "class Row(msgspec.Struct):\n" + FIELDS + "    def __post_init__(self):\n        {}"
MODEL = "class Row(pydantic.BaseModel):\n" + FIELDS
HOOK = MODEL + "    def model_post_init(self, _):\n        {}"
AFTER = MODEL + "    @pydantic.model_validator(mode='after')\n    def stamp(self):\n        {}\n        return self"
OF_FIELD = MODEL + "    @pydantic.field_validator('day')\n    @classmethod\n    def stamp(cls, value):\n        {}"
NESTED = DATACLASS.replace("Row", "Inner") + "\n@dataclasses.dataclass\nclass Row:\n    id: int\n    all: list[Inner]"


@pytest.fixture
def declared(tmp_path, monkeypatch):
    def of(form, body):
        source = HEAD + form.format(body.replace("\n", "\n        "))
        return Table("t", load(source, tmp_path, monkeypatch).Row, key="id")

    return of


@pytest.mark.long(after=3)
@pytest.mark.parametrize(
    ("form", "body"),
    [
        *((form, "self.day = date.today()") for form in (DATACLASS, STRUCT, HOOK, AFTER, NESTED)),
        (DATACLASS, "assert self.id\nself.day = dt.datetime.now(dt.UTC).replace(microsecond=0).date()"),
        (DATACLASS, "self.day = date.today() + dt.timedelta(days=30)"),
        (DATACLASS, "self.count = int(time.time())"),
        (DATACLASS, "object.__setattr__(self, 'day', date.today())"),
        (OF_FIELD, "return date.today()"),
    ],
)
def test_a_field_that_each_read_stamps_is_refused(db, declared, form, body):
    one = declared(form, body)
    with pytest.raises(SchemaError, match=r"sets (Row|Inner)\.(day|count) to the present time.*default_factory"):
        one.get(db, 1)
    assert [step.action for step in plan(db, [one])] == ["unsafe"]
    with pytest.raises(SchemaError, match="to the present time"):
        one.get(db.with_options(strict=False), 1)


@pytest.mark.long(after=3)
@pytest.mark.parametrize(
    ("form", "body"),
    [
        (DATACLASS, "self.day = self.day or date.today()"),
        (DATACLASS, "if self.day is None:\n    self.day = date.today()"),
        (DATACLASS, "if self.day:\n    return\nself.day = date.today()"),
        (DATACLASS, "given = self.day\nself.day = date.today()\nself.day = given or self.day"),
        (DATACLASS, "given = dict(vars(self))\nself.day = date.today()\nvars(self).update(given)"),
        (DATACLASS, "assert self.day is None or self.day <= date.today()"),
        (DATACLASS, "self.count = date.today().year - self.id"),
        (DATACLASS, "self.loaded = date.today()"),
        (DATACLASS, "self.day = Other.date.today()"),
        (DATACLASS, "self.count = len(str(date.today()))"),
        (OF_FIELD, "return value or date.today()"),
        (OF_FIELD, "return min(value, date.today())"),
        (OF_FIELD, "if value:\n    return value\nreturn date.today()"),
    ],
)
def test_other_uses_of_the_clock_are_welcome(db, declared, form, body):
    assert declared(form, body).get(db, 1) is None
