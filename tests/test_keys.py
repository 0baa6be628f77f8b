"""`pytikv.keys`, alone and compared with FoundationDB's tuple layer. `codec/test_tuples.py` tests the order of keys."""

import contextlib
import dataclasses
import math
import pickle
import subprocess
import sys

import fdb.tuple
import pytest
from fdb.subspace_impl import Subspace as FdbSubspace
from hypothesis import example, given, settings
from hypothesis import strategies as st

import pytikv.model
from pytikv.errors import InvalidArgument, WrongType
from pytikv.keys import Desc, Subspace, pack, unpack

pytestmark = pytest.mark.python_version

LARGEST_OF_8_BYTES = 2**64 - 1
BORDERS = [sign * (256**size + step) for sign in (1, -1) for size in (*range(10), 254) for step in (-2, -1, 0, 1)]
INTEGERS = st.integers() | st.integers(1 - 256**255, 256**255 - 1) | st.sampled_from(BORDERS)
SHARED_SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    INTEGERS.filter(lambda number: abs(number) != LARGEST_OF_8_BYTES),
    st.floats(allow_nan=False).map(lambda number: number + 0.0),
    st.text(st.characters(codec="utf-8")),
    st.binary(),
    st.uuids(),
)
SHARED_PARTS = st.recursive(SHARED_SCALARS, lambda parts: st.lists(parts, max_size=3).map(tuple), max_leaves=6)
SHARED_TUPLES = st.lists(SHARED_PARTS, max_size=4).map(tuple)

# The bytes of some of these parts begin with those of others.
CLOSE_PARTS = st.sampled_from([None, "", "a", "a\0", "a\0b", b"a", b"a\0", 0, 1, (), (None,), (1,), (1, None)])
CLOSE_TUPLES = st.lists(CLOSE_PARTS | CLOSE_PARTS.map(Desc), max_size=2).map(tuple)


@settings(max_examples=200)
@given(SHARED_TUPLES)
@example(tuple(number for number in BORDERS if abs(number) != LARGEST_OF_8_BYTES))
@example((math.inf, -math.inf, 5e-324, "\0", b"\0\xff", (None, (None,), b"\0")))
def test_foundationdb_has_the_same_bytes(parts):
    key = pack(parts)
    assert key == fdb.tuple.pack(parts)
    assert repr(unpack(key)) == repr(fdb.tuple.unpack(key)) == repr(parts)


@given(SHARED_TUPLES, SHARED_TUPLES)
def test_foundationdb_has_the_same_subspaces(head, rest):
    ours, theirs = Subspace(head), FdbSubspace(head)
    assert ours.pack(rest) == theirs.pack(rest)
    assert ours[rest].pack() == theirs[rest].pack()
    assert ours.range(rest) == (theirs.range(rest).start, theirs.range(rest).stop)


def test_values_that_differ_from_foundationdb():
    assert pack((-0.0,)) == fdb.tuple.pack((0.0,)) != fdb.tuple.pack((-0.0,))
    assert math.copysign(1, unpack(fdb.tuple.pack((-0.0,)))[0]) == -1
    with pytest.raises(InvalidArgument, match="NaN"):
        pack((math.nan,))
    assert math.isnan(unpack(fdb.tuple.pack((math.nan,)))[0])
    with pytest.raises(WrongType, match="type list"):
        pack(([1],))
    for parts in [(LARGEST_OF_8_BYTES,), (-LARGEST_OF_8_BYTES,)]:
        assert pack(parts) != fdb.tuple.pack(parts)
        assert unpack(fdb.tuple.pack(parts)) == fdb.tuple.unpack(pack(parts)) == parts


@settings(max_examples=300)
@given(CLOSE_TUPLES, CLOSE_TUPLES, CLOSE_TUPLES)
@example(("a",), ("a\0b",), ())
@example(((1,),), ((1, None),), ())
def test_a_subspace_has_exactly_the_tuples_that_begin_with_its_parts(head, other, rest):
    space = Subspace(head)
    for parts in (head + rest, other + rest):
        key, is_inside = pack(parts), parts[: len(head)] == head
        assert (key in space) == is_inside
        assert space.range().contains(key) == (is_inside and parts != head)
        if is_inside:
            assert space.unpack(key) == parts[len(head) :]
        else:
            with pytest.raises(InvalidArgument, match="is not in the subspace"):
                space.unpack(key)


def test_a_subspace_is_a_value():
    users = Subspace(("app", "user"))
    assert {users, Subspace(("app",))["user"], pickle.loads(pickle.dumps(users))} == {users}
    assert users != users["eu"]
    assert repr(users[Desc(1)]) == "Subspace(('app', 'user', Desc(1)))"
    with pytest.raises(TypeError, match="not iterable"):
        iter(users)


@pytest.mark.parametrize("call", [pack, Subspace, Subspace().pack, Subspace().range])
def test_parts_must_be_a_tuple(call):
    for parts in ("user", b"user", 1001, ["user"], None):
        with pytest.raises(WrongType, match=r"must be a tuple, not \w+: write one part as \(part,\)"):
            call(parts)


@pytest.mark.parametrize("call", [unpack, Subspace().unpack, Subspace().__contains__])
def test_a_key_must_be_bytes(call):
    for key in ("user", ("user",), None):
        with pytest.raises(WrongType, match="a key must be bytes"):
            call(key)


@pytest.mark.parametrize(
    ("rest", "problem"),
    [
        (b"user/1", "has an unknown type code"),
        (fdb.tuple.pack((fdb.tuple.SingleFloat(1.0),)), "has an unknown type code"),
        (b"\x33" + bytes(12), "has an unknown type code"),
        (pack(("user",))[:-1], "is incomplete or damaged"),
        (pack((1001,))[:-1], "is incomplete or damaged"),
        (b"\x02\xc3\x00", "is incomplete or damaged"),
    ],
)
def test_other_bytes_are_refused_with_their_position(rest, problem):
    space = Subspace(("app",))
    for call in (unpack, space.unpack):
        with pytest.raises(InvalidArgument, match=f"the part at byte 5 {problem}"):
            call(space.pack() + rest)


@settings(max_examples=200)
@given(st.binary(max_size=24))
@example(b"\xff")
def test_any_bytes_give_a_tuple_or_invalid_argument(key):
    with contextlib.suppress(InvalidArgument):
        assert isinstance(unpack(key), tuple)


def test_the_keys_of_a_table_are_in_the_subspace_of_its_name(db):
    @dataclasses.dataclass
    class Note:
        id: int

    pytikv.model.Table("packed_note", Note, key="id").put(db, Note(7))
    notes = Subspace(("packed_note",))
    assert (0, 7) in [notes.unpack(key) for key, _ in db.snapshot().scan(*notes.range())]
    assert pytikv.model.Desc is Desc


@pytest.mark.process
def test_keys_need_no_tables():
    code = "import pytikv, sys; pytikv.keys.pack((1,)); assert not {'pytikv.model', 'msgspec'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
