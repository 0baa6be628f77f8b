"""A large map and a large list behave as a dict and a list do, wherever their items are."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv import TikvError
from pytikv.files import spilling
from pytikv.files.spilling import SpillList, SpillMap

short = st.sampled_from([b"", b"\0", b"1", b"1\0", b"a", b"\xff"])
limits = st.sampled_from([0, 250, 1 << 20])


@pytest.mark.long
@given(limits, st.lists(st.dictionaries(short, short, max_size=3)), st.sets(short))
def test_a_map_is_like_a_dict(memory_bytes, updates, asked):
    with pytest.MonkeyPatch.context() as patch, contextlib.closing(SpillMap()) as pairs:
        patch.setattr(spilling, "MEMORY_BYTES", memory_bytes)
        patch.setattr(spilling, "_KEYS_PER_QUERY", 2)
        model = {}
        for update in updates:
            if len(update) == 1:
                pairs.put(*next(iter(update.items())))
            else:
                pairs.update(update)
            model |= update
            assert pairs.known(asked) == asked & model.keys()
            assert list(map(pairs.get, asked)) == list(map(model.get, asked))
            assert sum(map(len, pairs._newest.values())) + 100 * len(pairs._newest) <= memory_bytes


@pytest.mark.long
@given(limits, st.lists(st.none() | st.tuples(st.integers(), st.lists(short))))
def test_a_list_is_like_a_list(memory_bytes, steps):
    with pytest.MonkeyPatch.context() as patch, contextlib.closing(SpillList()) as items:
        patch.setattr(spilling, "MEMORY_BYTES", memory_bytes)
        model = []
        for item in steps:
            if item is not None:
                items.append(item)
                model.append(item)
            elif model:
                assert items.pop() == model.pop()
        assert (len(items), list(items)) == (len(model), model)


def test_a_full_disk_gives_an_error_with_advice(monkeypatch):
    monkeypatch.setattr(spilling, "MEMORY_BYTES", 0)
    with contextlib.closing(SpillMap()) as pairs:
        pairs.put(b"first", b"")
        pairs._file.execute("PRAGMA max_page_count = 1")
        with pytest.raises(TikvError, match=r"disk is full\): free some space in TMPDIR"):
            pairs.put(b"second", bytes(100_000))
