"""The checks of a record, the bytes of its parts, and when a codec may take its quick paths."""

import collections
import dataclasses
import datetime
import enum
import logging
import math
import pathlib
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from pytikv.model import RowError, SchemaError, Table
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds import records_of
from pytikv.model.records.plain import Plain, has_nan
from pytikv.proto import metapb_pb2 as metapb

pytestmark = pytest.mark.protobuf_release

HEAD = b"\1\0"


def struct(hint, *default, **options):
    return msgspec.defstruct("Row", [("id", int), ("value", hint, *default)], **options)


def model(hint, default=..., **config):
    return pydantic.create_model("Row", __config__=config, id=int, value=(hint, default))


def codec_of(cls, codec="json", **options):
    return RowCodec(records_of(cls, "row"), codec, **options)


def test_a_choice_that_msgspec_cannot_decode_is_refused_by_the_declaration():
    for hint in (Literal[2**63], list[enum.IntEnum("Huge", {"A": 2**63})]):
        for cls in (struct(hint), dataclasses.make_dataclass("Row", [("id", int), ("value", hint)])):
            with pytest.raises(SchemaError, match="table 'row': the codec json cannot store Row"):
                Table("row", cls, key="id")


def test_such_a_choice_of_a_model_can_be_read_without_the_class(db):
    table = Table("row", model(Literal[2**63]), key="id")
    table.put(db, table.cls(id=1, value=2**63))
    assert Table.reflect(db, "row").get(db, 1) == {"id": 1, "value": 2**63}


def test_a_record_is_read_back_only_if_its_classes_prove_nothing():
    time = datetime.time.fromisoformat
    for hint, value, is_read_back in [
        (int | None, None, False),
        (int | float, 1, False),
        (float, 1.5, False),
        (datetime.time, time("09:00"), False),
        (datetime.time, time("09:00Z"), False),
        (datetime.time, time("09:00+01:00"), True),
        (float, 1, True),
        (list[int], [1], True),
    ]:
        record = struct(hint)(1, value)
        codec = codec_of(type(record))
        assert (codec.check_for_write(record)[0] is not record) == is_read_back, (hint, value)
        assert codec.check_for_write(record, True)[0] is not record


def test_the_check_hands_on_its_bytes_only_if_they_are_the_whole_value():
    for cls in (struct(list[int]), model(list[int])):
        record = cls(id=1, value=[2])
        assert codec_of(cls).check_for_write(record) == (record, HEAD + b'{"id":1,"value":[2]}')
        for options in ({"plain": True}, {"compress": True}, {"renamed": {"old": "value"}}):
            assert codec_of(cls, **options).check_for_write(record) == (record, None)


def test_a_record_of_a_subclass_is_stored_and_returned_as_its_base():
    base = struct(int, tag=True)
    codec, record = codec_of(base), type("Special", (base,), {})(1, 2)
    assert codec.check_for_write(record)[0] == codec.decode_one(codec.encode(record)) == base(1, 2)
    wider = msgspec.defstruct("Wider", ["first", "second"], bases=(base,))
    with pytest.raises(RowError, match=r"field 'first'.*would be lost"):
        codec.check_for_write(wider(1, 2, 3, 4))


def test_only_json_refuses_numbers_that_are_not_finite():
    for hint, value in [(float, math.inf), (list[float], [-math.inf]), (Any, {"a": math.inf})]:
        record = struct(hint)(1, value)
        assert codec_of(type(record), "msgpack").check_for_write(record)[0] == record
        with pytest.raises(RowError, match="use the codec msgpack"):
            codec_of(type(record)).check_for_write(record)
    record = struct(list[int])(1, [math.inf])
    with pytest.raises(RowError, match="does not match the declared type"):
        codec_of(type(record), "msgpack").check_for_write(record)


def test_nan_is_found_in_any_container():
    for wrap in [
        lambda number: {number},
        lambda number: collections.deque([(None, "a", number)]),
        lambda number: struct(float, frozen=True)(1, number),
        lambda number: model(float)(id=1, value=number),
        pydantic.Secret,
    ]:
        assert (has_nan(wrap(math.nan)), has_nan(wrap(1.5))) == (True, False)


def test_the_advice_fits_the_change():
    for name, value in [("value", datetime.time(9)), ("value", datetime.time(9, tzinfo=datetime.UTC)), ("_x", (1,))]:
        cls = msgspec.defstruct("Row", [name])
        with pytest.raises(RowError, match=r"would not come back equal.*before you assign it$"):
            codec_of(cls).check_for_write(cls(value))


def test_an_error_names_the_field_and_not_its_stored_name():
    for cls, body, field in [
        (struct(int, rename={"id": "value", "value": "id"}), b'{"value":"x","id":1}', "id"),
        (struct(int, rename="upper"), b'{"ID":1}', "value"),
        (struct(int), b"[]", ""),
        (model(int), b"{}", "id"),
    ]:
        with pytest.raises(RowError) as caught:
            codec_of(cls).decode_one(HEAD + body)
        assert caught.value.field == field


def test_extra_fields_belong_to_the_main_value_alone():
    cls = model(int, extra="allow")
    codec, old, new = codec_of(cls), cls(id=1, value=2, x=3), cls(id=1, value=2, x=4)
    stored = [codec.encode(old, ["id"]), codec.encode(old, ["value"], is_group=True)]
    assert stored == [HEAD + b'{"id":1,"x":3}', HEAD + b'{"value":2}']
    assert codec.encode_covered(old, ["value"]) == stored[1]
    assert codec.updated(stored, old, new, [["id"], ["value"]], 0) == [HEAD + b'{"id":1,"x":4}', stored[1]]
    assert codec_of(cls, plain=True).encode(old) == b'{"id":1,"value":2,"x":3}'
    assert codec_of(cls, plain=True).check_for_write(old)[0] == old
    with pytest.raises(RowError, match="field 'y'"):
        codec.encode(cls(id=1, value=2, x=3, y=object()))


def test_unknown_fields_of_a_message_belong_to_the_main_value_alone():
    codec, unknown = codec_of(metapb.Store, "protobuf", plain=True), b"\xf8\x07\x01"
    store = metapb.Store.FromString(b"\x08\x01\x12\x01a" + unknown)
    assert codec.encode(store, ["id"]) == b"\x08\x01" + unknown
    assert codec.encode(store, ["address", "labels"], is_group=True) == b"\x12\x01a"


def test_an_update_keeps_unknown_members_but_not_those_that_it_removes():
    cls = struct(int | msgspec.UnsetType, msgspec.UNSET)
    codec = codec_of(cls, plain=True, renamed={"old": "value"})
    stored = [b'{"id":1,"value":2,"old":2,"new":3}']
    assert codec.updated(stored, cls(1, 2), cls(1), [["id", "value"]], 0) == [b'{"id":1,"new":3}']


def test_a_page_is_decoded_at_once_only_if_every_value_is_usual():
    cls, good = struct(int, 5, forbid_unknown_fields=True), HEAD + b'{"id":1,"value":2}'
    codec = codec_of(cls)
    assert codec.decode_page([good] * 3) == [cls(1, 2)] * 3
    assert codec.decode_page_fields([good] * 3, ("value",)) == [{"value": 2}] * 3
    assert codec_of(cls, version=3).decode_page_fields([good], ("id", "value"), ("value",)) == [{"id": 1, "value": 2}]
    for other in (b'\1\1{"id":1}', HEAD + b'{"id":1,"removed":2}'):
        assert codec.decode_page([good, other]) is codec.decode_page_fields([good, other], ("value",)) is None
        assert (codec.decode_one(other), codec.decode_fields([other], ["value"])) == (cls(1, 5), {"value": 5})
    assert codec_of(cls, renamed={"old": "value"}).decode_page([good]) is None


def test_a_missing_field_hides_no_later_one():
    for cls in (struct(int), model(int)):
        codec = codec_of(cls)
        assert codec.stored_fields([HEAD + b"{}", HEAD + b'{"value":2}'], ["id", "value"]) == {"value": 2}
        with pytest.raises(RowError, match=r"field 'id'.*has no default"):
            codec.decode_fields([HEAD + b'{"value":2}'], ["value", "id"])


def test_only_a_text_becomes_a_class_that_is_stored_as_text():
    for hint in (pathlib.Path, type("Name", (str,), {})):
        codec = codec_of(struct(hint), plain=True)
        assert type(codec.decode_one(b'{"id":1,"value":"a"}').value) is type(hint("a"))
        with pytest.raises(RowError, match="got `int`"):
            codec.decode_one(b'{"id":1,"value":5}')


def test_the_values_that_a_codec_can_never_store():
    foreign, logger = model(logging.Logger, arbitrary_types_allowed=True), "values of type Logger"
    checked = Annotated[logging.Logger, pydantic.BeforeValidator(lambda name: name)]
    for cls, codec, expected in [
        (struct(dict[bool, int]), "json", "the keys of dict[bool, int]"),
        (struct(dict[bool, int]), "msgpack", ""),
        (struct(tuple[dict[str, bool], dict, list[bool], object, pathlib.Path, pydantic.SecretStr]), "json", ""),
        (struct(tuple[logging.Logger, model(int)]), "json", logger),
        (struct(list[foreign]), "json", logger),
        (model(tuple[model(int), foreign, model(int)]), "json", logger),
        (struct(model(checked, arbitrary_types_allowed=True)), "json", ""),
    ]:
        assert Plain(codec, cls).never_stored("value", cls.__annotations__["value"]) == expected


def test_a_warning_about_a_field_points_at_the_declaration():
    with pytest.warns(UserWarning, match="field 'value'") as caught:
        Table("row", struct(dict[bool, int]), key="id")
    assert [one.filename for one in caught] == [__file__]


def test_only_a_default_of_another_class_may_misfit():
    for default, misfits in [((), False), ((None,), False), ((Decimal(0),), False), ((0,), True)]:
        records = records_of(struct(Decimal, *default), "row")
        assert records.may_misfit("value") == misfits
    assert repr(records.key_picker(["id", "value"])(records.cls(1))) == "(1, Decimal('0'))"
    assert records.key_converter("value")("stored") == "stored"


def test_only_an_iterator_for_a_container_becomes_a_list():
    numbers, records = iter([1]), records_of(struct(set[int] | None), "row")
    changes = {"id": numbers, "other": numbers, "value": {1}}
    assert records.reusable(changes) == changes
    assert records.reusable({"value": numbers}) == {"value": [1]}


def test_only_a_validator_gets_a_change_unconverted():
    hooked = struct(Decimal, namespace={"__post_init__": lambda self: None})
    validated = model(Annotated[Decimal, pydantic.AfterValidator(lambda value: value)])
    for cls, kind in [(hooked, Decimal), (model(Decimal), Decimal), (validated, int)]:
        changes = records_of(cls, "row").typed_changes({"id": 1, "other": 1, "value": 1})
        assert list(map(type, changes.values())) == [int, int, kind]


def test_each_ignored_change_is_refused():
    @dataclasses.dataclass
    class Row:
        size: int
        double: int = 0
        seen: int = dataclasses.field(default=0, init=False)

        def __post_init__(self):
            self.double = 2 * self.size

    with pytest.raises(RowError, match=r"'double'.* is computed"):
        records_of(Row, "row").replace(Row(1), {"seen": 3, "double": 5})
    changed = records_of(Row, "row").replace(Row(1), {"seen": 3})
    assert (changed.seen, changed.double) == (3, 2)
