"""The advice for tables without migrations works when it is followed, and `migrate` says what it keeps or changes."""

import pydantic
import pytest

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Ref, SchemaError, Table, accept, apply, plan
from pytikv.model.storage import registry
from tests.model.inferred.changed_tables import assert_refused, db, record, running, table

__all__ = ["db"]


def is_stored(db, text):
    return any(text.encode() in value for _, value in db.snapshot().scan(b"", b"\xff"))


def applied(db, **fields):
    registry._registered.clear()  # the groups of two releases may differ
    apply(db, [one := table(**fields)])
    return one


@pytest.mark.long
def test_a_new_default_needs_apply_before_migrate(db, caplog):
    running(db, table())
    deployed, following = table(tier=(str, "free")), table(tier=(str, "trial"))
    deployed.put(db, deployed.cls(2))
    deployed.migrate(db)
    assert "does not store the defaults of 'tier'" in caplog.text
    assert_refused(db, following, "t.tier", "first run apply and then migrate")

    apply(db, [deployed])
    deployed.migrate(db)
    assert following.get(db, 1).tier == "free"


def test_an_indexed_field_becomes_required_after_a_backfill_and_a_review(db):
    old, new = (table(code=hint, options={"index": ["code"]}) for hint in (str | None, str))
    running(db, old, code=None)
    advice = "backfill them, check that with pytikv table plan --sample 0, and then accept"
    with pytest.raises(SchemaError, match=advice):
        new.get(db, 1)

    old.select().allow_scan().backfill(db, lambda row: {"code": "a"})
    [step] = [step for step in plan(db, [new], sample=None) if step.is_refused]
    assert "backfill" not in step.reason
    assert "accept this step" in step.reason
    accept(db, [new], [step.subject])
    assert new.get(db, 1).code == "a"


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("options", "groups"),
    [({}, {}), ({"version": 2, "codec": "msgpack"}, {}), ({"keys": "text"}, {}), ({}, {"groups": {"g": ["passport"]}})],
    ids=["plain", "version", "text", "group"],
)
def test_drop_deletes_a_field_that_migrate_keeps(db, caplog, options, groups):
    running(db, applied(db, options=options))
    wide = applied(db, passport=(str, ""), city=(str, ""), options=options | groups)
    wide.update(db, 1, passport="C01X", city="Oslo")
    last = applied(db, options=options)
    last.migrate(db)
    assert "migrate(db, drop=['city', 'passport'])" in caplog.text
    assert is_stored(db, "C01X")

    assert last.migrate(db, drop=["passport"]).changed == 1
    assert (is_stored(db, "C01X"), is_stored(db, "Oslo")) == (False, True)
    last.migrate(db, drop=["city"])
    caplog.clear()
    assert last.migrate(db).changed == 0
    assert caplog.text == ""


def test_drop_names_a_nested_field_by_its_class(db, caplog):
    narrow, wide = record("Stop", city=str), record("Stop", city=str, code=(str, ""))
    applied(db, stops=list[narrow])
    running(db, applied(db, stops=list[wide]), stops=[wide("Oslo", "C01X")])
    last = applied(db, stops=list[narrow])
    last.migrate(db)
    assert "drop=['Stop.code']" in caplog.text
    last.migrate(db, drop=["Stop.code", "cdoe"])
    assert "is to drop 'cdoe', but no known class" in caplog.text
    assert not is_stored(db, "C01X")
    assert last.get(db, 1).stops == [narrow("Oslo")]


def test_drop_refuses_a_field_that_is_needed(db):
    old, new = running(db, table(code=(str, ""), options={"index": ["code"]}), code="C01X"), table()
    for one, drop, error, match in [
        (old, ["code"], InvalidArgument, "first remove it"),
        (new, ["Stop.code"], InvalidArgument, "no nested class 'Stop'"),
        (new, "code", WrongType, "must be a list"),
        (new, [1], WrongType, "field names"),
        (new, ["code"], SchemaError, "the applied class has 'code'"),
    ]:
        with pytest.raises(error, match=match):
            one.migrate(db, drop=drop)
    apply(db, [new])
    with pytest.raises(SchemaError, match="the index 'code' has 'code'"):
        new.migrate(db, drop=["code"])
    assert old.get(db, 1).code == "C01X"

    new.drop_index(db, "code")
    new.migrate(db, drop=["code"])
    assert not is_stored(db, "C01X")


class Note(pydantic.BaseModel):
    id: int
    text: str


class ShortNote(Note):
    @pydantic.field_validator("text")
    @classmethod
    def shorten(cls, text):
        return text[:3]


def test_migrate_warns_when_it_stores_what_a_validator_has_changed(db, caplog):
    running(db, table(Note), text="penicillin")
    accept(db, [new := table(ShortNote)], ["t.text"])
    apply(db, [new])
    new.migrate(db)
    new.migrate(db)
    assert caplog.text.count("migrate overwrites the stored values of 'text'") == 1


def test_plan_and_apply_say_when_a_class_may_be_another_service(db, caplog):
    parents = running(db, Table("parent", record(id=int), key="id"))
    options = {"index": ["parent"], "refs": {"parent": Ref(parents)}}
    running(db, table(parent=int, total=(int, 0), options=options), parent=1)
    wider = table(parent=int, total=(int, 0), note=(str, ""), options=options)
    assert "another service" not in str(plan(db, [wider]))

    other = table(parent=int, carrier=(str, ""))
    assert [step.action for step in plan(db, [other]) if "managed table" in step.reason] == ["describe", "unlink"]
    apply(db, [other])
    assert "another service that does not use the reference 'parent', the field 'total'" in caplog.text
