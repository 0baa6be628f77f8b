"""The fast paths of a translation give what the plain one does."""

import itertools
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.model.binding.codec import BoundCodec
from pytikv.model.migrations import AddField, DropField, RenameField
from pytikv.model.records.codecs import RowCodec
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from tests.model.binding.stores import KINDS, dataclass, model, struct, users
from tests.support.table_parts import record_access_of

SHAPES = {
    "record": (lambda line: line, lambda one: one),
    "optional": (lambda line: line | None, lambda one: one),
    "list": (lambda line: list[line | None], lambda one: [one, None, one]),
    "dict": (lambda line: dict[int, list[line]], lambda one: {1: [one], 2: []}),
    "mixed": (lambda line: list[line | int], lambda one: [one, 5]),
    "tuple": (lambda line: tuple[int, line], lambda one: (1, one)),
}
STEPS = {
    "renamed": [],
    "omitted": [AddField("user", "x.off", int, missing=0).apply],
    "filled": [AddField("user", "x.off", int, missing=0).apply, DropField("user", "x.off", fill=1).announce],
}
MEMBERS = {"text": '"text":', "n": "dropped", "n~2": 3, "tags": {"text": 1}, "off": 9, "unknown": [{"text": 1}]}
CASES = list(itertools.product(SHAPES, STEPS, ["json", "msgpack"]))


def codec_of(kind, shape, steps, codec):
    around, options = SHAPES[shape][0], {"codec": codec}
    schema = schema_of(users(dataclass, options, x=around(dataclass("Line", text=str, n=str, tags=dict[str, int]))))
    first = RenameField("user", "x.text", "note"), DropField("user", "x.n"), AddField("user", "x.n", int, missing=7)
    for change in [*(step.apply for step in first), *STEPS[steps], RenameField("user", "x", "lines").apply]:
        schema = change(schema)
    Line = kind("Line", note=str, n=(int, 0), tags=dict[str, int])
    table = users(kind, options, lines=around(Line))
    record = table.cls(id=1, lines=SHAPES[shape][1](Line(note='"note":', tags={"note": 1})))
    return BoundCodec(record_access_of(table), schema, fit(schema_of(table), schema)), record


@pytest.mark.parametrize(("shape", "steps", "name"), CASES)
def test_both_paths_agree(shape, steps, name):
    at = CASES.index((shape, steps, name))
    codec, record = codec_of(KINDS[(at + at // len(KINDS)) % len(KINDS)], shape, steps, name)
    body = codec.translated
    decode, own = body.library.decode, body._own.encode(record, None, False)
    assert decode(body.written(own)) == decode(body._written_slowly(own))
    assert codec._round_trip(record) == RowCodec._round_trip(codec, record)

    for chosen in itertools.product([False, True], repeat=len(MEMBERS)):
        line = dict(itertools.compress(MEMBERS.items(), chosen))
        stored = body.join({"id": 1, "x": SHAPES[shape][1](line)})
        assert decode(body._shown_quickly(stored)) == decode(body._shown_slowly(stored))
        if steps == "filled" or line.keys() & {"off", "unknown"}:
            assert body.may_have_omitted(stored)


@pytest.mark.parametrize("shape", ["record", "optional", "list", "dict"])
@pytest.mark.parametrize("name", ["json", "msgpack"])
def test_ordinary_rows_take_the_fast_path(shape, name):
    codec, record = codec_of(dataclass, shape, "omitted", name)
    translation = codec.translated._translation
    translation.shown = translation.written = lambda *_: pytest.fail("it took the plain path")
    value = codec.encode(record)
    assert codec.decode_one(value) == record
    assert not codec.translated.may_have_omitted(codec.unframed(value))


# --- texts that look like keys ----------------------------------------------------------------------------------------

TEXTS = st.lists(st.sampled_from(['"', "\\", ":", ",", "{", "a", "b", '"a":', '"b":']), max_size=4).map("".join)


def renamed_codec(kind, outer="c", outer_type=str, default=()):
    """Return a codec in which the field `a` of the lines is called `b`, beside a field of the row."""
    Line = kind("Line", b=(str | None, *default))
    old = users(dataclass, lines=list[dataclass("Line", a=str | None)], **{outer: outer_type})
    schema = RenameField("user", "lines.a", "b").apply(schema_of(old))
    table = users(kind, lines=list[Line], **{outer: outer_type})
    return BoundCodec(record_access_of(table), schema, fit(schema_of(table), schema)), table.cls, Line


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "outer", "outer_type", "default"),
    [
        (dataclass, "c", str, ()),
        (struct, "c", str, (None,)),
        (model, "c", str, ()),
        (dataclass, "c", str, ("another default",)),
        (dataclass, "a", str, (None,)),
        (dataclass, "b", str, (None,)),
        (dataclass, "c", dict[str, str], (None,)),
    ],
)
def test_a_rename_changes_no_text_and_no_other_key(kind, outer, outer_type, default):
    codec, User, Line = renamed_codec(kind, outer, outer_type, default)

    @given(TEXTS, st.dictionaries(st.sampled_from(["a", "b", 'x"a', "y"]), TEXTS), st.sampled_from([":", ": ", " :"]))
    def check(text, line, colon):
        others = {"id": 1, outer: text if outer_type is str else {"a": text, "b": text}}
        value = codec.encode(User(lines=[Line(b=text)], **others))
        assert json.loads(codec.unframed(value)) == others | {"lines": [{"a": text}]}
        stored = json.dumps(others | {"lines": [line, {"a": text}]}, separators=(",", colon)).encode()
        assert codec.decode_one(codec.head + stored) == User(lines=[Line(b=line.get("a")), Line(b=text)], **others)

    check()
