"""JSON files: lines, arrays, objects over several lines, and damaged objects."""

import contextlib
import io
import json

import pytest

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow
from pytikv.files.json_values import compact_json, json_text, plain_member, read_json
from pytikv.files.readers import read_objects


def objects(text: str) -> list[object]:
    return list(read_objects(io.StringIO(text, newline="")))


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ('{"a":1}\n\n{"a":2}\n', [1, 3]),
        ('[\n{"a":1},\n{"a":2}\n]\n', [2, 3]),
        ('[{"a":1},{"a":2}]', [1, 1]),
        ('{\n "a": 1\n}\n{\n "a": 2}', [3, 5]),
        ('[\n  {\n    "a": 1\n  },\n  {\n    "a": 2\n  }\n]\n', [4, 7]),
    ],
)
def test_every_form(text: str, lines: list[int]) -> None:
    found = objects(text)
    assert [line for line, _ in found] == lines  # type: ignore[misc]  # pairs
    assert [json.loads(record) for _, record in found] == [{"a": 1}, {"a": 2}]  # type: ignore[misc]


@pytest.mark.parametrize("indent", [None, 1])
def test_nothing_is_read_after_a_syntax_error_outside_json_lines(indent):
    rows = [{"id": 1}, {"id": 2, "parts": [{"id": 1}]}, {"id": 3}]
    text = json.dumps(rows, indent=indent)
    for at in (at for at, character in enumerate(text) if character == ":"):
        found = []
        with pytest.raises(InvalidArgument, match=r"line \d+: not JSON"):
            found.extend(read_objects(io.StringIO(text[:at] + text[at + 1 :])))
        assert [json.loads(record) for _, record in found] == rows[: len(found)]


def test_large_objects_and_long_arrays() -> None:
    rows = [{"n": n, "text": "]}{[" * (50_000 if n == 5 else 2)} for n in range(3000)]
    found = objects(json.dumps(rows, indent=1))
    assert [json.loads(record) for _, record in found] == rows  # type: ignore[misc]


def test_numbers_keep_their_digits() -> None:
    text = '{"a": 1.000000000000000001, "b": [1.50, 2], "c": "x y"}'
    assert compact_json(text) == '{"a":1.000000000000000001,"b":[1.50,2],"c":"x y"}'
    assert json_text(read_json(text)["b"]) == "[1.50,2]"
    with pytest.raises(ValueError, match="NaN is not valid JSON"):
        read_json('{"a": NaN}')


def test_extended_json_of_mongodb() -> None:
    assert plain_member({"$oid": "5f"}) == "5f"
    assert plain_member({"$date": "2026-03-04T09:30:00Z"}) == "2026-03-04T09:30:00Z"
    assert plain_member({"$date": {"$numberLong": "-1000"}}) == "1969-12-31T23:59:59Z"
    assert plain_member({"$numberLong": "7"}) == "7"
    assert plain_member({"x": 1}) == {"x": 1}


@pytest.mark.parametrize("inner", [{"$numberLong": "253402300800000"}, -(2**63), None, [], {}, "--1"])
def test_a_date_of_mongodb_that_python_lacks_stays_an_object(inner):
    assert plain_member({"$date": inner}) == {"$date": inner}


def test_an_array_that_is_cut_anywhere_is_reported():
    text = '[\n{"a": [1]},\n{"a": "]"}\n]'
    for end in range(1, len(text)):
        with contextlib.suppress(InvalidArgument):
            assert isinstance(objects(text[:end])[-1], BadRow), text[:end]
