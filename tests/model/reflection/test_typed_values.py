"""Stored values get the types of a description, and stay as they are if they do not fit."""

import datetime
from typing import Any, Literal

from pytikv.model.reflection.typed_values import TypedValues, hint_of
from tests.model.schema.definition.built import (
    BYTES,
    FLOAT,
    INT,
    NULL,
    TEXT,
    either,
    field,
    many,
    record,
    ref,
    required,
)

DATE, DAY, STORED = {"type": "string", "format": "date"}, datetime.date(2026, 1, 31), "2026-01-31"
PAIR = {"type": "array", "prefixItems": [INT, DATE]}
DEFINITIONS = {
    "Cat": record(field("born", DATE), tag="cat"),
    "Dog": record(field("legs", INT, 4), tag="dog"),
    "Node": record(required("at", DATE), field("next", ref("Node"))),
}


def test_a_value_gets_the_first_type_that_fits_it():
    pet = either(ref("Node"), ref("Cat"), ref("Dog"))
    for schema, stored, wanted in [
        (FLOAT, 1, 1.0),
        (INT, "1", "1"),
        (either(FLOAT, INT), 1, 1),
        (either(DATE, TEXT), STORED, STORED),
        (either(DATE, {"enum": [STORED]}), STORED, STORED),
        (either(INT, many(INT), DATE), STORED, DAY),
        ({"enum": [1]}, "1", "1"),
        (PAIR, [1, STORED], (1, DAY)),
        (PAIR, [1], [1]),
        (many(DATE) | {"x-tuple": True}, [STORED, "never"], (DAY, "never")),
        (many(DATE) | {"uniqueItems": True}, [STORED], {DAY}),
        (many(ref("Node")) | {"uniqueItems": True}, [{"at": STORED}], [{"at": DAY}]),
        ({"type": "object", "x-keys": INT, "additionalProperties": INT}, {"1": "2"}, {1: "2"}),
        ({"type": "object", "x-keys": {"enum": [1]}}, {"1": 2}, {1: 2}),
        (pet, {"kind": "cat", "born": STORED}, {"kind": "cat", "born": DAY}),
        (pet, {"kind": "dog", "born": STORED}, {"kind": "dog", "legs": 4, "born": STORED}),
        (pet, {"at": STORED, "next": {"at": STORED}}, {"at": DAY, "next": {"at": DAY}}),
    ]:
        convert = TypedValues(DEFINITIONS).members([field("a", schema)], fills=False)
        assert repr(convert({"a": stored})) == repr({"a": wanted})


def test_a_field_has_its_name_in_the_class_and_gets_its_default_only_on_request():
    fields = [field("a", INT, 7, stored="A"), field("b")]
    filled, unfilled = (TypedValues({}).members(fields, fills=fills) for fills in (True, False))
    assert (filled({}), unfilled({})) == ({"a": 7}, {})
    assert filled({"A": 1, "a": 2, "c": 3}) == {"a": 1, "c": 3}


def test_a_type_has_the_hint_of_its_converted_values():
    for schema, wanted in [
        (either(DATE, NULL), datetime.date | None),
        (either(TEXT, BYTES), Any),
        (either(INT, {"x-class": "Unknown"}), Any),
        ({"enum": [1, "a"]}, Literal[1, "a"]),
        ({"enum": [0.5, "a"]}, float | str),
        (PAIR, tuple[int, datetime.date]),
        (many(INT), list[int]),
        (many(INT) | {"x-tuple": True}, tuple[int, ...]),
        (many(INT) | {"uniqueItems": True}, set[int]),
        (ref("Cat"), dict[str, Any]),
        ({"type": "object", "x-keys": INT, "additionalProperties": BYTES}, dict[int, bytes]),
    ]:
        assert hint_of(schema) == wanted
