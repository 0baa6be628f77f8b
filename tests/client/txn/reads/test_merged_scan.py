"""Scans merge snapshot pages with the transaction's writes, as in a dictionary. Later writes do not appear."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.pages import Paging, Pair, ScanSpec
from pytikv.client.txn.reads.merged_scan import MergedScan
from pytikv.client.txn.state.buffer import LOCKED, WriteBuffer

KEYS = st.binary(max_size=2)


class Pages:
    """The stored pairs of a range, in pages like those of a snapshot scan."""

    def __init__(self, stored: dict[bytes, bytes], low: bytes, high: bytes, reverse: bool, size: int) -> None:
        keys = sorted((k for k in stored if low <= k and (not high or k < high)), reverse=reverse)
        self.pages = [[(k, stored[k]) for k in keys[at : at + size]] for at in range(0, len(keys), size)]
        self.asked = 0

    async def next_page(self) -> list[Pair]:
        self.asked += 1
        return self.pages.pop(0) if self.pages else []


def own_writes(writes: dict[bytes, bytes | None]) -> WriteBuffer:
    own = WriteBuffer(max_entry_bytes=1 << 20, max_bytes=None)
    for key, value in writes.items():
        if value is None:
            own.delete(key)
        else:
            own.put(key, value)
    return own


def merged(stored: dict[bytes, bytes], writes: dict[bytes, bytes | None]) -> dict[bytes, bytes]:
    return {key: value for key, value in (stored | writes).items() if value is not None}


@pytest.mark.long
@given(
    stored=st.dictionaries(KEYS, st.binary(min_size=1, max_size=2), max_size=20),
    writes=st.dictionaries(KEYS, st.none() | st.binary(max_size=2), max_size=20),
    later=st.dictionaries(KEYS, st.none() | st.binary(max_size=2), max_size=6),
    low=KEYS,
    high=KEYS,
    reverse=st.booleans(),
    keys_only=st.booleans(),
    limit=st.none() | st.integers(0, 8),
    sizes=st.tuples(st.integers(1, 4), st.integers(1, 4)),
)
def test_a_scan_shows_the_merged_state_at_its_start(
    stored: dict[bytes, bytes],
    writes: dict[bytes, bytes | None],
    later: dict[bytes, bytes | None],
    low: bytes,
    high: bytes,
    reverse: bool,
    keys_only: bool,
    limit: int | None,
    sizes: tuple[int, int],
) -> None:
    own = own_writes(writes)
    own.mark(b"lock", add=LOCKED)
    theirs = Pages({k: b"" if keys_only else v for k, v in stored.items()}, low, high, reverse, sizes[0])
    view = own.view(low, high, reverse=reverse)
    scan = MergedScan(theirs, view, ScanSpec(low, high, limit, reverse, keys_only, Paging(sizes[1])))
    changes = list(later.items())

    async def read() -> list[Pair]:
        found: list[Pair] = []
        while page := await scan.next_page():
            assert len(page) <= max(sizes)
            found += page
            for key, value in [changes.pop()] if changes else []:
                own.delete(key) if value is None else own.put(key, value)
        return found

    twin = merged(stored, writes)
    keys = sorted((k for k in twin if low <= k and (not high or k < high)), reverse=reverse)[:limit]
    assert asyncio.run(read()) == [(key, b"" if keys_only else twin[key]) for key in keys]


def test_pages_are_asked_for_as_they_are_needed() -> None:
    theirs = Pages({b"%02d" % n: b"v" for n in range(40)}, b"", b"", False, 10)
    own = own_writes({b"00": b"own"})
    scan = MergedScan(theirs, own.view(b"", b"", reverse=False), ScanSpec(b"", b"", 5, False, False, Paging(256)))

    async def read() -> list[Pair]:
        page = await scan.next_page()
        assert await scan.next_page() == []
        return page

    assert asyncio.run(read()) == [(b"00", b"own"), *((b"%02d" % n, b"v") for n in range(1, 5))]
    assert theirs.asked == 1


def test_a_completely_deleted_page_is_skipped() -> None:
    theirs = Pages({b"a": b"1", b"b": b"2", b"c": b"3"}, b"", b"", False, 2)
    own = own_writes({b"a": None, b"b": None})
    scan = MergedScan(theirs, own.view(b"", b"", reverse=False), ScanSpec(b"", b"", None, False, False, Paging(2)))
    assert asyncio.run(scan.next_page()) == [(b"c", b"3")]
