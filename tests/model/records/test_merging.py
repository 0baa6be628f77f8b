"""What an update keeps of a stored value that another release has written. `new` is a member of that release."""

from typing import Literal

import msgspec

from pytikv.model.records.merging import Merger


class Line(msgspec.Struct):
    id: int
    size: int = 0
    note: str = ""


class Cat(msgspec.Struct, tag=True):
    name: str


class Dog(msgspec.Struct):
    type: Literal["Dog"]
    name: str
    age: int


class Row(msgspec.Struct):
    parts: tuple[Line, Cat, Dog]


def merged(stored, before, after, *, runs_code=False):
    members = [{"value": msgspec.Raw(msgspec.json.encode(one))} for one in (stored, before, after)]
    return msgspec.json.decode(Merger(msgspec.json, Row, runs_code=runs_code).members(*members)["value"])


def test_a_record_keeps_unknown_members_unless_it_gets_another_class():
    for before, after, is_kept in [
        ({"id": 1}, {"id": 2}, True),
        ({"id": 1, "size": 1}, {"id": 1, "note": "a"}, True),
        ({"a": 1, "b": 2}, {"a": 1}, True),
        ({"id": 1}, {"name": "a"}, False),
        ({"type": "Cat", "name": "a"}, {"type": "Cat", "name": "b"}, True),
        ({"name": "a"}, {"type": "Cat", "name": "b"}, True),
        ({"type": "Cat", "name": "a"}, {"name": "b"}, True),
        ({"type": "Cat", "name": "a"}, {"type": "Dog", "name": "a", "age": 1}, False),
        ({"id": 1}, [1], False),
    ]:
        assert merged(before | {"new": 1}, before, after) == (after | {"new": 1} if is_kept else after)


def test_an_unchanged_record_gets_its_missing_fields_but_a_map_or_list_does_not():
    whole = {"id": 1, "size": 0, "note": ""}
    for stored, read, expected in [
        ({"id": "1"}, whole, whole | {"id": "1"}),
        ([{"id": "1"}], [whole], [whole | {"id": "1"}]),
        ({"A": 1}, {"a": 1}, {"A": 1}),
        ([{"id": 1}], [whole, whole], [{"id": 1}]),
        ({"id": 1}, [whole], {"id": 1}),
        ([1], whole, [1]),
    ]:
        assert merged(stored, read, read) == expected


def test_a_changed_element_is_recognized_only_by_a_unique_first_field():
    before = [{"type": "Cat", "name": name} for name in "abb"]
    stored = [one | {"new": at} for at, one in enumerate(before)]
    after = [one | {"age": 1} for one in before[::-1]]
    assert merged(stored, before, after) == [after[0], after[1], after[2] | {"new": 0}]
    assert merged(stored, before, before[::-1]) == [stored[1], stored[2], stored[0]]


def test_if_the_class_may_sort_a_list_only_elements_that_agree_keep_their_members():
    for held, read, is_kept in [
        ([1], [1], True),
        ([1], [2], False),
        ([1], [1, 2], False),
        ([1], 1, False),
        ({}, 1, False),
    ]:
        stored, before = [[{"a": held, "new": 1}]], [[{"a": read}]]
        assert merged(stored, before, [*before, 0], runs_code=True) == [*(stored if is_kept else before), 0]
    assert merged([2, 1], [1, 2], [1]) == [1]


def test_an_unchanged_record_is_found_by_its_first_field_if_the_class_has_moved_it():
    stored, read = [{"id": 2, "new": 1}, {"id": 1}], [{"id": 1, "size": 1}, {"id": 2, "size": 2}]
    assert merged(stored, read, read, runs_code=True) == [stored[0] | read[1], read[0]]


def test_a_changed_element_without_a_first_field_is_a_new_one():
    assert merged([{"size": 1, "new": 1}], [{"size": 1}], [{"size": 2}]) == [{"size": 2}]


def test_an_element_keeps_its_members_if_the_class_drops_later_ones():
    assert merged([{"id": 1, "new": 1}, {"id": 2}], [{"id": 1}], [0, {"id": 1}]) == [0, {"id": 1, "new": 1}]
