"""A release that only rewords a message runs without a review, also if its code computes indexed values."""

import textwrap

import pytest

from pytikv.model import SchemaError, accept, apply, plan
from tests.model.description.sources import load
from tests.model.inferred.changed_tables import db, running

__all__ = ["db"]

SOURCE = """\
import dataclasses, logging, typing, pydantic
from pytikv.model import Index, Table
TEXT = "a constant"
def check(value):
{body}
    return value
{cls}
t = Table("t", Row, key="id", unique=["mail"], index=[Index("id", where=lambda row: row.id > 5)])
"""
CLASSES = {
    "validator": """
class Row(pydantic.BaseModel):
    id: int
    mail: str
    @pydantic.field_validator("mail")
    @classmethod
    def valid(cls, value):
        return check(value)""",
    "annotation": """
class Row(pydantic.BaseModel):
    id: int
    mail: typing.Annotated[str, pydantic.AfterValidator(check)]""",
    "hook": """
@dataclasses.dataclass
class Row:
    id: int
    mail: str
    def __post_init__(self):
        self.mail = check(self.mail)""",
}
RAISE = "if '@' not in value: raise ValueError('old')"
WORDINGS = [
    ("validator", RAISE, RAISE.replace("old", "new")),
    ("annotation", RAISE, RAISE.replace("'old'", "f'{value.title()!r}: {TEXT}'")),
    ("hook", RAISE, "if '@' not in value: message = 'new'; raise ValueError(message)"),
    ("hook", "assert '@' in value", "assert '@' in value, 'new'"),
    ("validator", "logging.debug('old %s', value)", "logging.debug('new %s', value)"),
]
CAUGHT = "try: raise ValueError('old')\nexcept ValueError as error: value = str(error)"


@pytest.fixture
def release(tmp_path, monkeypatch):
    def make(kind, body):
        return load(SOURCE.format(cls=CLASSES[kind], body=textwrap.indent(body, "    ")), tmp_path, monkeypatch).t

    return make


@pytest.mark.long
@pytest.mark.parametrize(("kind", "before", "after"), WORDINGS)
def test_another_wording_stops_nothing(db, release, kind, before, after):
    old, new = running(db, release(kind, before), mail="a@b"), release(kind, after)
    assert [step for step in plan(db, [new]) if step.action == "unsafe"] == []
    new.insert(db, new.cls(id=2, mail="c@d"))
    assert (new.by(db, mail="a@b").id, old.by(db, mail="c@d").id) == (1, 2)
    apply(db, [new])
    assert plan(db, [new]) == []


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (RAISE, RAISE.replace("old", "new") + "\nvalue = value.lower()"),
        ("value = value.strip('old')", "value = value.strip('new')"),
        (CAUGHT, CAUGHT.replace("old", "new")),
    ],
)
def test_other_logic_still_needs_a_review(db, release, before, after):
    running(db, release("validator", before), mail="a@b")
    with pytest.raises(SchemaError, match=r"accept t\.mail"):
        release("validator", after).get(db, 1)


@pytest.mark.long
def test_a_review_holds_for_the_next_wording(db, release):
    running(db, release("validator", RAISE), mail="A@b")
    lowering = RAISE + "\nvalue = value.lower()"
    accept(db, [accepted := release("validator", lowering)], ["t.mail"])
    accepted.put(db, accepted.cls(id=2, mail="c@d"))
    assert release("validator", lowering.replace("old", "new")).get(db, 1).mail == "a@b"
