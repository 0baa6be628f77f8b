"""Conditions and updates agree on the values that a field cannot have, at any depth."""

import collections
import dataclasses
import enum
from collections.abc import Sequence
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pydantic
import pytest
from typing_extensions import TypedDict

from pytikv.model import Index, RowError, Table
from tests.support.record_kinds import KINDS, PYDANTIC_KINDS, record_class

State = Literal["Open", "Shut"]
Color = enum.Enum("Color", {"RED": "red"})
Size = enum.StrEnum("Size", ["big"])


@dataclasses.dataclass
class Door:
    state: State = "Open"
    width: int = 1


class Pair(NamedTuple):
    state: State
    width: int


class Lid(TypedDict, total=False):
    state: State


class Box[T](TypedDict):
    item: T


class Gate(pydantic.BaseModel):
    state: State = "Open"


def filled(db, kind, hint, value, name="row", tidy=None, **options):
    table = Table(name, record_class(kind, tidy, id=(int, 1), value=(hint | None, None)), key="id", **options)
    table.put(db, table.cls(value=value))
    return table


IMPOSSIBLE = [
    (State, "Open", "open"),
    (State | int, 5, "open"),
    (Literal[1, 2], 1, 3),
    (list[State], ["Open"], ["Open", "open"]),
    (frozenset[State], frozenset(["Open"]), frozenset(["open"])),
    (tuple[int, State], (1, "Open"), (1, "open")),
    (tuple[State, ...], ("Open", "Shut"), ("Open", "open")),
    (dict[State, int], {"Open": 1}, {"open": 1}),
    (dict[str, list[Door]], {"a": [Door()]}, {"a": [Door("open")]}),
    (Door, Door(), Door(width="wide")),
    (Pair, Pair("Open", 1), Pair("open", 1)),
    (Lid, {"state": "Open"}, {"state": "open"}),
    (Lid, {"state": "Open"}, {"stat": "Open"}),
    (list[int], [1], ["one"]),
    (list[Color], [Color.RED], ["rot"]),
    (list[Door], [Door()], [{"stat": "Shut"}]),
    (list[Gate], [Gate()], [{"stat": "Shut"}]),
]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_no_call_takes_an_impossible_value_in_silence(db, kind):
    for at, (hint, good, bad) in enumerate(IMPOSSIBLE):
        table = filled(db, kind, hint, good, f"row{at}")
        with pytest.raises(RowError, match="field 'value'"):
            table.select(table.c.value != bad).allow_scan().delete_in_steps(db)
        with pytest.raises(RowError, match="field 'value'"):
            table.select(~(table.c.value.in_([bad]))).allow_scan().delete_in_steps(db)
        with pytest.raises(RowError, match="field 'value'"):
            table.update(db, 1, value=bad)
        with pytest.raises(RowError, match="field 'value'"):
            table.select(table.c.value.in_([good, bad]))
        assert table.select(table.c.value == good).allow_scan().update(db, value=good) == 1


def test_reads_and_changes_refuse_a_value_that_is_not_listed(remote_driver):
    db, do = remote_driver.db, remote_driver.do
    cls = record_class("dataclass", id=(State, "Open"), state=(State, "Open"), past=(tuple[State, ...], ()))
    table = Table("door", cls, key="id", unique=["state", Index("past", each="past")])
    do(table.put(db, cls()))
    for field in ("id", "state", "past"):
        with pytest.raises(RowError, match="the values are 'Open', 'Shut'"):
            table.by(db, **{field: "open"})
    for make in (lambda: table.c.id == "open", lambda: table.c.state != "open", lambda: table.c.past.contains("open")):
        with pytest.raises(RowError, match="the values are 'Open', 'Shut'"):
            table.select(make())
    with pytest.raises(RowError, match="the values are 'Open', 'Shut'"):
        do(table.select(id="Shut").update(db, state="shut"))
    assert do(table.select(table.c.state >= "A").count(db)) == 1


@pytest.mark.long(on_tikv=True)
def test_a_value_that_python_finds_equal_is_possible(db):
    text = str(UUID(int=1))
    cases = [
        (list[Decimal], [Decimal(1), Decimal("0.5")], [1, 0.5]),
        (list[int], [1, 2], [True, 2.0]),
        (list[Size], [Size.big], ["big"]),
        (list[frozenset[int]], [frozenset([1])], [{1}]),
        (list[Pair], [Pair("Open", 1)], [("Open", 1)]),
        (dict[str, Any], {"a": [1]}, {"a": [1]}),
        (list[State] | list[int], [1], [1]),
        (State | str, "other", "other"),
        (list[Annotated[UUID, pydantic.AfterValidator(str)]], [text], [text]),
    ]
    for at, (hint, stored, given) in enumerate(cases):
        table = filled(db, "pydantic", hint, stored, f"row{at}")
        assert table.select(table.c.value == given).allow_scan().count(db) == 1, hint


def test_the_value_of_a_nested_enum_is_possible_only_where_records_hold_it():
    class Members(pydantic.BaseModel):
        id: int
        colors: list[Color]

    class Values(Members, use_enum_values=True):
        pass

    Table("values", Values, key="id").select(colors=["red"])
    with pytest.raises(RowError, match="Color"):
        Table("members", Members, key="id").select(colors=["red"])


def test_a_default_of_another_type_is_possible():
    part = record_class("dataclass", state=(State, ""))
    Table("odd", record_class("dataclass", id=(int, 1), part=(part | None, None)), key="id").select(part=part())


def test_the_class_may_correct_the_value_of_an_update(db):
    table = filled(db, "dataclass", State, "Open", tidy=lambda row: setattr(row, "value", row.value.title()))
    assert table.update(db, 1, value="shut").value == "Shut"


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]
    stat: str = ""


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", PYDANTIC_KINDS)
def test_unrelated_code_does_not_let_an_update_drop_a_key(db, kind):
    typo = {"stat": "Shut"}
    cases = [
        (record_class(kind, lambda row: None, url=(pydantic.HttpUrl | None, None)), typo),
        (Annotated[Gate, pydantic.AfterValidator(lambda gate: gate)], typo),
        (dict[int, tuple[int, Gate]], {"1": [1, typo]}),
        (Sequence[Gate], [typo]),
        (collections.deque[Gate], [typo]),
        (pydantic.RootModel[list[Door]], [typo]),
        (Gate | Dog | str, typo),
        (list[Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]], [{"kind": "dog"}, {"kind": "cat"} | typo]),
    ]
    for at, (hint, given) in enumerate(cases):
        if kind == "pydantic dataclass" and at > 1:
            break  # msgspec reads its fields, and knows fewer types
        table = filled(db, kind, hint, None, f"row{at}", tidy=lambda row: None)
        with pytest.raises(RowError, match="has no field 'stat'"):
            table.update(db, 1, value=given)


def test_an_update_may_have_keys_that_a_validator_or_another_class_reads(db):
    def translated(given):
        return {"state": given["stat"]} if isinstance(given, dict) and "stat" in given else given

    class Translating(Gate):
        translate = pydantic.model_validator(mode="before")(staticmethod(translated))

    class Constructed(Gate):
        def __init__(self, **given):
            super().__init__(**translated(given))

    class Other(pydantic.BaseModel):
        stat: str

    hints = [Translating, Constructed, Annotated[Gate, pydantic.BeforeValidator(translated)], Gate | Other]
    for at, hint in enumerate(hints):
        table = filled(db, "pydantic", hint, None, f"row{at}")
        assert "Shut" in repr(table.update(db, 1, value={"stat": "Shut"}))


def test_a_dict_in_a_union_excuses_a_key_only_if_pydantic_takes_it(db):
    table = filled(db, "pydantic", Gate | dict[str, Any], None)
    with pytest.raises(RowError, match="has no field 'width'"):
        table.update(db, 1, value={"state": "Shut", "width": 2})
    mixed = filled(db, "pydantic", list[Gate | dict[str, Any]], None, "mixed")
    value = [Gate(), {"state": 1, "width": 2}]
    assert mixed.update(db, 1, value=value).value == value


def test_an_update_takes_a_dump_with_the_alias_of_a_computed_field(db):
    class Shown(Gate):
        @pydantic.computed_field(alias="isOpen")
        def is_open(self) -> bool:
            return self.state == "Open"

    table = filled(db, "pydantic", Shown, None)
    assert table.update(db, 1, value=Shown().model_dump(by_alias=True)).value == Shown()


def test_the_class_that_still_has_a_retired_value_deletes_its_rows(db):
    old, new = (Table("door", record_class("dataclass", id=(hint, "Open")), key="id") for hint in (str, State))
    old.put(db, old.cls(id="Ajar"))
    old.put(db, old.cls())
    with pytest.raises(RowError, match="the values are 'Open', 'Shut'"):
        new.select(id="Ajar")
    assert old.select(id="Ajar").delete_in_steps(db).changed == 1
    assert new.select().all(db) == [new.cls()]


def test_a_validator_may_make_a_record_of_another_class_or_of_a_dict(db):
    class Former(pydantic.BaseModel):
        stat: State

    class Aliased(Gate, validate_by_name=True):
        state: State = pydantic.Field("Open", alias="stat")

    def renewed(value):
        return Gate(state=dict(value).get("stat") or dict(value)["state"])

    hints = [
        Annotated[Former | Gate, pydantic.AfterValidator(renewed)],
        Annotated[dict | Gate, pydantic.AfterValidator(renewed)],
        Annotated[Gate, pydantic.BeforeValidator(Aliased.model_validate)],
    ]
    for at, hint in enumerate(hints):
        table = filled(db, "pydantic", hint, None, f"row{at}")
        table.update(db, 1, value={"stat": "Shut"})
        assert table.get(db, 1).value.state == "Shut"


@pytest.mark.parametrize("kind", KINDS)
def test_a_generic_typed_dict_is_stored_and_compared(db, kind):
    table = filled(db, kind, Box[State], {"item": "Open"})
    assert table.update(db, 1, value={"item": "Shut"}).value == {"item": "Shut"}
    assert table.select(table.c.value == {"item": "Shut"}).allow_scan().count(db) == 1
    assert table.select(table.c.value.in_([{"item": "Open"}])).allow_scan().count(db) == 0
    with pytest.raises(RowError, match="the values are 'Open', 'Shut'"):
        table.select(table.c.value == {"item": "shut"}).allow_scan().count(db)
