"""A description holds what stored values mean, and a fingerprint of all that it cannot express."""

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import itertools
import uuid
from typing import Annotated, Literal

import msgspec
import pydantic
import pytest

from pytikv.model import SchemaError, Upgrade, apply
from pytikv.model.description.stored_form import decode, encode
from pytikv.model.inferred.description.default_trial import _MAX_DEPTH, is_constant
from pytikv.model.inferred.description.differences import differences
from pytikv.model.storage.place import Place
from tests.support.cases import each_value
from tests.support.changed_meanings import (
    EDITS,
    Box,
    checked,
    factory,
    members,
    model,
    record,
    table,
)
from tests.support.waivers import plan, waived


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


HARMLESS = {
    "order of named members": lambda new: table(members({"B": 2, "A": 1} if new else {"A": 1, "B": 2})),
    "order of a literal": lambda new: table(Literal["b", "a"] if new else Literal["a", "b"]),
    "order of a clear union": lambda new: table(int | str if new else str | int),
    "documentation": lambda new: model(int, pydantic.Field(ge=0, description="new" * new, examples=[new])),
    "spelling of a constraint": lambda new: model(pydantic.PositiveInt) if new else model(int, pydantic.Field(gt=0)),
    "library of a constraint": lambda new: (
        model(int, pydantic.Field(ge=1)) if new else table(Annotated[int, msgspec.Meta(ge=1, title="x")])
    ),
    "spelling of a factory": lambda new: table(list[int], factory((lambda: list(range(0))) if new else list)),
    "field in a default record": lambda new: table(one := record(("a", int, 0), *[("b", int, 1)] * new), factory(one)),
    "setting of a model with a computed default": lambda new: model(
        one := pydantic.create_model(
            "Inner", __config__={"frozen": new}, at=(uuid.UUID, pydantic.Field(default_factory=uuid.uuid4))
        ),
        pydantic.Field(default_factory=one),
    ),
    "field in a class that forbids": lambda new: model(
        int, __config__={"extra": "forbid"}, **({"more": (int, 0)} if new else {})
    ),
}


def found(make):
    old = make(False).description
    stored = decode(encode(old), Place("t", b"", is_text=False)).description
    assert stored == old
    return [one.change for one in differences(stored, make(True).description) if one.change.verdict != "safe"]


@pytest.mark.long(after=3)
@pytest.mark.parametrize("name", EDITS)
def test_an_edit_has_its_own_line(name):
    change, make = EDITS[name]
    assert found(make) == [change]
    assert found(lambda _: make(True)) == []


@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_edit_has_none(name):
    assert found(HARMLESS[name]) == []


NAMES = ["a"]
counter = itertools.count()
tenant = "a"


@pytest.mark.parametrize(
    ("function", "wanted"),
    [
        (lambda: {"a": [decimal.Decimal(1), datetime.timedelta(days=1)]}, True),
        (lambda: list(NAMES), True),
        (NAMES.copy, True),
        (functools.partial(dict, a=1), True),
        (lambda: Box(1), True),
        (datetime.date.today, False),
        (lambda: datetime.datetime.now(datetime.UTC), False),
        (lambda: next(counter), False),
        (lambda: NAMES.pop(), False),
        (lambda: tenant, False),
        (record(("at", uuid.UUID, factory(uuid.uuid4))), False),
    ],
)
def test_a_factory_is_constant_only_if_all_that_it_uses_is(function, wanted):
    assert is_constant(function) == wanted


# --- programs that would misread --------------------------------------------------------------------------------------

OLD, MOVED = members("NEW PAID"), members("NEW HELD PAID")


def shifted(row):
    return row | {"value": MOVED[OLD(row["value"]).name].value}


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"version": 1},
        {"version": 1, "upgrade": {0: dict}},
        {"version": 1, "upgrade": {0: Upgrade(dict, changes=[])}},
    ],
    ids=["plain", "version", "other function", "other fields"],
)
def test_a_release_that_would_read_another_member_is_refused(db, options):
    old, new = table(OLD), table(MOVED, **options)
    old.put(db, old.cls(1, OLD.PAID))
    for call in (lambda: new.get(db, 1), lambda: new.put(db, new.cls(2, MOVED.NEW)), lambda: apply(db, [new])):
        with pytest.raises(SchemaError, match="value: the stored value 2 was PAID and is now HELD"):
            call()
    assert {(step.action, step.subject) for step in plan(db, [new])} == {("unsafe", "t.value")}
    assert old.get(db, 1).value is OLD.PAID


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("upgrade", [shifted, Upgrade(shifted, changes=["value"])], ids=["bare", "declared"])
def test_an_upgrade_may_renumber_members_and_then_the_old_release_is_refused(db, upgrade):
    old, new = table(OLD), table(MOVED, version=1, upgrade={0: upgrade})
    old.put(db, old.cls(1, OLD.PAID))
    assert new.get(db, 1).value is MOVED.PAID
    apply(db, [new])
    assert table(MOVED, version=1).get(db, 1).value is MOVED.PAID
    with pytest.raises(SchemaError, match="was HELD and is now PAID"):
        old.get(db, 1)


def test_an_appended_member_stops_no_release(db):
    old, new = table(OLD), table(members("NEW PAID HELD"))
    old.put(db, old.cls(1, OLD.PAID))
    assert "now also has HELD" in plan(db, [new])[0].reason
    apply(db, [new])
    assert old.get(db, 1).value.name == new.get(db, 1).value.name == "PAID"


@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("is_nested", [False, True]), pytest.mark.parametrize("base", [enum.Enum, enum.Flag])
)
def test_a_member_is_protected_alike_whether_or_not_apply_has_run(db, base, is_nested):
    def release(names, prefix):
        status = members(list(names), base)
        inner = record(("status", status))
        values = [inner(one) for one in status] if is_nested else list(status)
        declared = table(list[inner if is_nested else status], prefix=prefix)
        return declared, declared.cls(1, values)

    for prefix in (b"applied", b"skipped"):
        for names in ("AB", "ABC", "ABCD"):
            writer, row = release(names, prefix)
            writer.put(db, row)
            if prefix == b"applied":
                apply(db, [writer])

    def is_refused(names, prefix):
        try:
            release(names, prefix)[0].exists(db, 1)
        except SchemaError:
            return True
        return False

    later = ["AB" + "".join(tail) for count in range(3) for tail in itertools.permutations("CDX", count)]
    refused = [names for names in later if is_refused(names, b"applied")]
    assert "ABXC" in refused
    assert [names for names in later if is_refused(names, b"skipped")] == refused
    assert {step.action for step in plan(db, [release("ABXC", b"skipped")[0]])} == {"unsafe"}


@waived
def test_an_upgrade_may_renumber_a_member_that_was_never_described(db):
    first, second = table(members("NEW")), table(OLD)
    first.put(db, first.cls(2, first.cls.__annotations__["value"].NEW))
    second.put(db, second.cls(1, OLD.PAID))
    new = table(MOVED, version=1, upgrade={0: Upgrade(shifted, changes=["value"])})
    new.update(db, 2)
    assert (new.get(db, 1).value, second.get(db, 1).value) == (MOVED.PAID, OLD.PAID)


@waived
def test_a_nested_text_is_not_read_as_bytes(db):
    old = table(list[Box[str]])
    old.put(db, old.cls(1, [Box("abcd")]))
    with pytest.raises(SchemaError, match=r"type of value\.item: str, now bytes"):
        table(list[Box[bytes]]).get(db, 1)


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_apply_stores_computed_defaults_at_any_depth(db, codec):
    before, after = record(("a", int)), record(("a", int), ("b", uuid.UUID, factory(uuid.uuid4)))
    old = table(dict[str, list[Box[before]]], codec=codec)
    new = table(dict[str, list[Box[after]]], codec=codec, version=1)
    old.put(db, old.cls(1, {"k": [Box(before(1)), Box(before(1))]}))
    assert new.get(db, 1) != new.get(db, 1)
    assert [step.action for step in apply(db, [new])] == ["describe", "migrate"]
    assert new.get(db, 1) == new.get(db, 1)


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize(
    "rewrite",
    [lambda db, new: apply(db, [new]), lambda db, new: new.migrate(db), lambda db, new: new.put(db, new.get(db, 1))],
    ids=["apply", "migrate", "put"],
)
def test_a_rewritten_row_keeps_a_nested_default_that_changes_later(db, rewrite):
    def with_inner(*fields, version):
        return table(list[Box[record(("a", int), *fields)]], version=version)

    before = record(("a", int))
    old = table(list[Box[before]])
    old.put(db, old.cls(1, [Box(before(1))]))
    rewrite(db, with_inner(("b", int, 20), version=1))
    assert with_inner(("b", int, 50), version=1).get(db, 1).value[0].item.b == 20


def test_a_factory_that_is_nested_beyond_the_limit_counts_as_computed():
    factory = list
    for _ in range(_MAX_DEPTH):
        factory = functools.partial(collections.defaultdict, factory)
    assert is_constant(factory)
    assert not is_constant(functools.partial(collections.defaultdict, factory))


def test_a_factory_that_may_run_other_code_or_change_something_is_not_constant():
    def remember():
        NAMES[0] = "a"

    whole = {"__validators__": {"check": pydantic.model_validator(mode="after")(lambda row: row)}}
    models = [pydantic.create_model("Inner", value=(int, 0), **code) for code in (whole, checked(lambda value: value))]
    hooked = dataclasses.make_dataclass("Inner", [], namespace={"__post_init__": print})
    partials = [functools.partial(uuid.uuid4), functools.partial(list, counter)]
    methods = [NAMES.pop, [counter].copy]
    functions = [remember, lambda fields: fields, lambda source=counter: source]
    assert list(filter(is_constant, [object, hooked, *models, *partials, *methods, *functions])) == []


def test_a_constant_factory_may_use_members_time_zones_and_enclosing_variables():
    size = 3
    assert is_constant(lambda count=2: [size] * count)
    assert is_constant(lambda: (OLD(1), OLD.NEW.value, datetime.date.min))
    assert is_constant(lambda: datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC))
    assert is_constant(pydantic.create_model("Inner", value=(list, pydantic.Field(default_factory=lambda: [1]))))


def test_factories_that_call_each_other_count_as_computed_beyond_the_limit():
    for wrap in (lambda inner: lambda: inner(), lambda inner: record(("a", list, factory(inner)))):
        made = bytearray
        for _ in range(_MAX_DEPTH):
            made = wrap(made)
        assert (is_constant(made), is_constant(wrap(made))) == (True, False)
