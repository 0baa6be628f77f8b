"""Ids stay unique after a crash, although only one id in a thousand causes a disk write."""

from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.state.ids import STEP, IdAllocator
from pytikv.server.pd.state.storage import ID_KEY, load_number


def test_ids_are_reserved_before_their_use():
    storage = EngineMeta(MemoryEngine())
    ids = IdAllocator(storage, nullcontext())
    with pytest.raises(ValueError, match="cannot allocate"):
        ids.allocate(0)
    for count, last, end in (
        (1, 1, STEP),
        (10, 11, STEP),
        (STEP, STEP + 11, 2 * STEP),
        (5 * STEP, 6 * STEP + 11, 7 * STEP),
    ):
        assert ids.allocate(count) == last
        assert load_number(storage.get(ID_KEY)) == end


@given(st.lists(st.one_of(st.integers(1, 2500), st.none()), max_size=40))
def test_ids_are_unique_over_crashes(steps):
    storage, last = EngineMeta(MemoryEngine()), 0
    ids = IdAllocator(storage, nullcontext())
    for count in steps:
        if count is None:
            ids = IdAllocator(storage, nullcontext())
            continue
        got = ids.allocate(count)
        assert got - count >= last
        assert got <= load_number(storage.get(ID_KEY))
        last = got
