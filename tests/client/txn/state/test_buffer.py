"""The write buffer compared with a dictionary: entries, stages, sizes and views."""

import random
from types import SimpleNamespace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from pytikv.client.txn.state.buffer import (
    DELETED,
    LOCKED,
    LOCKED_EXISTS,
    MAX_KEY_BYTES,
    MUST_NOT_EXIST,
    UNCHANGED,
    UNWRITTEN,
    BufferView,
    FrozenWrites,
    WriteBuffer,
)
from pytikv.errors import InvalidArgument, TransactionTooLarge

KEYS = st.binary(max_size=2)
Written = dict[bytes, bytes | None]  # None: deleted


def buffer(*, entry: int = 1 << 20, whole: int | None = None) -> WriteBuffer:
    return WriteBuffer(max_entry_bytes=entry, max_bytes=whole)


def in_range(written: Written, low: bytes, high: bytes, reverse: bool) -> list[tuple[bytes, bytes | None]]:
    keys = sorted((key for key in written if low <= key and (not high or key < high)), reverse=reverse)
    return [(key, written[key]) for key in keys]


def drain(view: BufferView, size: int) -> list[tuple[bytes, bytes | None]]:
    found = []
    while chunk := view.chunk(size):
        found += [(key, entry.found) for key, entry in chunk]
    return found


class BufferMachine(RuleBasedStateMachine):
    """Applies every operation to the buffer and to dictionaries. Compares the views at the end of each run."""

    def __init__(self) -> None:
        super().__init__()
        self.buffer = buffer()
        self.twin: Written = {}
        self.locked: set[bytes] = set()
        self.stages: list[Written] = []
        self.views: list[tuple[BufferView, list[tuple[bytes, bytes | None]], list[tuple[bytes, bytes | None]]]] = []

    @rule(key=KEYS, value=st.binary(max_size=3))
    def put(self, key: bytes, value: bytes) -> None:
        self.buffer.put(key, value)
        self.twin[key] = value

    @rule(writes=st.dictionaries(KEYS, st.none() | st.binary(max_size=3)), new=st.sets(KEYS))
    def fill(self, writes: Written, new: set[bytes]) -> None:
        if self.buffer.fill(writes, new):
            assert self.twin.keys().isdisjoint(writes)
            self.twin.update(writes)
            flagged = {key for key, _, flags in self.buffer.items() if flags & MUST_NOT_EXIST and key in writes}
            assert flagged == {key for key in new if writes.get(key) is not None}

    @rule(key=KEYS)
    def delete(self, key: bytes) -> None:
        self.buffer.delete(key)
        self.twin[key] = None

    @rule(key=KEYS)
    def lock(self, key: bytes) -> None:
        self.buffer.mark(key, add=LOCKED)
        self.locked.add(key)

    @rule()
    def stage(self) -> None:
        assert self.buffer.stage() == len(self.stages) + 1
        self.stages.append(dict(self.twin))

    @precondition(lambda self: self.stages)
    @rule(data=st.data(), keep=st.booleans())
    def leave(self, data: st.DataObject, keep: bool) -> None:
        number = data.draw(st.integers(1, len(self.stages)))
        if keep:
            self.buffer.release(number)
        else:
            self.buffer.undo(number)
            self.twin = self.stages[number - 1]
        del self.stages[number - 1 :]

    @rule(low=KEYS, high=KEYS, reverse=st.booleans())
    def look(self, low: bytes, high: bytes, reverse: bool) -> None:
        wanted = in_range(self.twin, low, high, reverse)
        self.views.append((self.buffer.view(low, high, reverse=reverse), wanted, []))

    @precondition(lambda self: self.views)
    @rule(data=st.data(), size=st.integers(1, 3))
    def go_on(self, data: st.DataObject, size: int) -> None:
        view, _, seen = data.draw(st.sampled_from(self.views))
        seen += [(key, entry.found) for key, entry in view.chunk(size)]

    @precondition(lambda self: not self.stages)
    @rule()
    def clear(self) -> None:
        self.buffer.clear()
        self.twin = {}
        self.locked = set()

    @invariant()
    def is_the_twin(self) -> None:
        items = self.buffer.items()
        written = {key: None if flags & DELETED else value for key, value, flags in items if not flags & UNWRITTEN}
        assert written == self.twin
        assert {key: entry.found for key in self.buffer.sorted_keys() if (entry := self.buffer.written(key))} == written
        assert self.buffer.found_among([b"unknown", *self.buffer.sorted_keys()]) == written
        assert not any(value for _, value, flags in self.buffer.items() if flags & (DELETED | UNWRITTEN))
        assert list(written) == sorted(self.twin)
        assert self.buffer.write_count == len(self.twin)
        assert self.buffer.byte_count == sum(len(key) + len(value or b"") for key, value in self.twin.items())
        assert {key for key, _, flags in self.buffer.items() if flags & LOCKED} == self.locked

    def teardown(self) -> None:
        for view, wanted, seen in self.views:
            assert seen + drain(view, 2) == wanted


BufferMachine.TestCase.settings = settings(max_examples=40)
TestBuffer = pytest.mark.long(BufferMachine.TestCase)


def test_a_view_is_not_disturbed_by_sorting_many_new_keys() -> None:
    own = buffer()
    for number in range(0, 100, 2):
        own.put(b"%03d" % number, b"old")
    view = own.view(b"", b"", reverse=False)
    first = view.chunk(10)
    for number in range(100):
        own.put(b"%03d" % number, b"new")
    assert [entry.value for _, entry in first] == [b"old"] * 10
    assert drain(view, 7) == [(b"%03d" % number, b"old") for number in range(20, 100, 2)]


def test_flags_of_locks_outlive_an_undone_stage_and_others_do_not() -> None:
    own = buffer()
    stage = own.stage()
    own.put(b"k", b"v", add_flags=MUST_NOT_EXIST)
    own.mark(b"k", add=LOCKED | LOCKED_EXISTS)
    own.undo(stage)
    assert own.flags(b"k") == UNWRITTEN | LOCKED | LOCKED_EXISTS


def test_an_insert_keeps_its_check_when_the_key_is_written_again() -> None:
    own = buffer()
    own.put(b"k", b"1", add_flags=MUST_NOT_EXIST)
    own.put(b"k", b"2")
    own.delete(b"k")
    assert own.flags(b"k") == DELETED | MUST_NOT_EXIST


def test_limits_refuse_and_change_nothing() -> None:
    own = buffer(entry=10, whole=20)
    own.put(b"a", b"123456789")
    with pytest.raises(TransactionTooLarge, match="max_entry_bytes=10"):
        own.put(b"b", b"1234567890")
    own.put(b"b", b"123456789")
    with pytest.raises(TransactionTooLarge, match="max_txn_bytes=20"):
        own.put(b"c", b"")
    # The new value is as large as the old value.
    own.put(b"a", b"987654321")
    assert own.byte_count == 20
    assert own.write_count == 2
    with pytest.raises(InvalidArgument, match="65535 bytes"):
        buffer().put(b"x" * (MAX_KEY_BYTES + 1), b"")
    buffer().put(b"x" * MAX_KEY_BYTES, b"value")


def test_a_closed_stage_is_refused() -> None:
    own = buffer()
    outer = own.stage()
    own.stage()
    own.release(outer)
    with pytest.raises(InvalidArgument, match="closed"):
        own.undo(outer)


def test_a_buffer_is_not_filled_beyond_a_limit() -> None:
    assert not buffer(entry=4).fill({b"a": b"123", b"b": b""}, ())
    assert not buffer(whole=4).fill({b"a": b"123", b"b": b""}, ())
    assert not buffer().fill({b"k" * 65_536: b""}, ())
    assert (own := buffer(whole=6)).fill({b"a": b"123", b"b": b""}, ())
    assert not own.fill({b"c": b"1"}, ())
    assert own.fill({b"c": b""}, ())


def test_locked_keys_are_filled_and_stay_locked() -> None:
    own = buffer()
    own.mark_new([b"deleted", b"inserted", b"put", b"unwritten"], LOCKED)
    assert own.fill({b"put": b"1", b"deleted": None, b"inserted": b"2", b"other": b"3"}, {b"inserted"})
    assert list(own.items()) == [
        (b"deleted", b"", LOCKED | DELETED),
        (b"inserted", b"2", LOCKED | MUST_NOT_EXIST),
        (b"other", b"3", 0),
        (b"put", b"1", LOCKED),
        (b"unwritten", b"", LOCKED | UNWRITTEN),
    ]
    assert own.write_count == 4


def test_a_fixed_series_of_operations_matches_the_dictionary():
    """The quick form of `TestBuffer`."""
    rng = random.Random(1)
    keys = [b"", b"\x00", b"a", b"a\x00", b"bb", b"c"]
    machine = BufferMachine()

    def leave():
        if machine.stages:
            machine.leave(SimpleNamespace(draw=lambda _: rng.randint(1, len(machine.stages))), rng.random() < 0.5)
        else:
            machine.clear()

    steps = [
        lambda: machine.put(rng.choice(keys), rng.choice(keys)),
        lambda: machine.fill({key: rng.choice([None, b"", b"v"]) for key in rng.sample(keys, 3)}, {b"a", b"c"}),
        lambda: machine.delete(rng.choice(keys)),
        lambda: machine.lock(rng.choice(keys)),
        lambda: machine.look(rng.choice(keys[:3]), rng.choice(keys), rng.random() < 0.5),
        machine.stage,
        leave,
    ]
    for _ in range(600):
        rng.choice(steps)()
        machine.is_the_twin()
    machine.teardown()


@pytest.mark.parametrize(("reverse", "chunks"), [(False, [b"ab", b"cd", b"e", b""]), (True, [b"ed", b"cb", b"a", b""])])
def test_a_view_is_read_in_chunks(reverse, chunks):
    own = buffer()
    own.fill(dict.fromkeys([b"c", b"a", b"e", b"b", b"d"], b"v"), ())
    view = own.view(b"", b"", reverse=reverse)
    assert [b"".join(key for key, _ in view.chunk(2)) for _ in chunks] == chunks


def test_a_buffer_is_filled_up_to_each_limit():
    assert buffer(entry=4).fill({b"a": b"123"}, ())
    assert buffer().fill({b"k" * MAX_KEY_BYTES: b"", b"other": b""}, ())
    own = buffer(whole=4)
    own.put(b"a", b"123")
    with pytest.raises(TransactionTooLarge):
        own.put(b"a", b"1234")
    buffer(entry=4, whole=4).check(b"a", b"123")


def test_a_shown_value_is_read_and_gives_way_to_writes():
    own = buffer()
    own.put(b"written", b"own")
    for key in (b"written", b"shown", b"put", b"deleted"):
        own.show(key, b"stored")
    own.put(b"put", b"own")
    own.delete(b"deleted")
    assert list(own.items()) == [
        (b"deleted", b"", DELETED),
        (b"put", b"own", 0),
        (b"shown", b"stored", UNCHANGED),
        (b"written", b"own", 0),
    ]


def test_frozen_writes_ignore_later_writes_and_a_flush():
    own = buffer()
    empty = FrozenWrites(own.freeze())
    own.fill({b"a": b"1", b"b": None}, ())
    own.mark(b"c", add=LOCKED)
    frozen = FrozenWrites(own.freeze())
    own.put(b"a", b"2")
    own.put(b"d", b"2")
    own.clear()
    assert not empty
    assert b"a" not in empty
    assert {key: frozen.value(key) for key in (b"a", b"b", b"c", b"d") if key in frozen} == {b"a": b"1", b"b": None}
    assert drain(frozen.view(b"", b"", reverse=True), 1) == [(b"b", None), (b"a", b"1")]
