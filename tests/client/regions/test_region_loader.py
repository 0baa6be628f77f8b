"""Loading regions from PD into the cache: gaps, outdated responses, reverse look-ups."""

import pytest

from pytikv.client.regions.cache import RegionCache
from pytikv.client.regions.loader import RegionLoader
from pytikv.client.regions.stores import CachedStore
from pytikv.errors import DeadlineExceeded, RegionUnavailable
from pytikv.types import Peer, Region

PEERS = (Peer(1, 1),)


def region(region_id: int, start: bytes, end: bytes, version: int = 1) -> Region:
    return Region(region_id, start, end, 1, version, PEERS, PEERS[0])


class Pd:
    """A PD with a list of regions."""

    def __init__(self, regions: list[Region]) -> None:
        self.regions = regions
        self.asked: list[str] = []
        self.on_ask = lambda: None

    def _ask(self, what: str) -> None:
        self.asked.append(what)
        self.on_ask()

    def _find(self, key: bytes) -> int | None:
        return next((i for i, one in enumerate(self.regions) if one.contains(key)), None)

    async def get_region(self, key: bytes, deadline: float) -> Region | None:
        self._ask("region")
        index = self._find(key)
        return None if index is None else self.regions[index]

    async def get_prev_region(self, key: bytes, deadline: float) -> Region | None:
        self._ask("prev")
        index = self._find(key)
        return self.regions[index - 1] if index else None

    async def scan_regions(self, start: bytes, end: bytes, limit: int, deadline: float) -> list[Region]:
        self._ask("scan")
        found = [r for r in self.regions if (not r.end_key or r.end_key > start) and (not end or r.start_key < end)]
        return found[: min(limit, 3)]


BORDERS = [b"", b"b", b"d", b"f", b"h", b"k", b"m", b"p", b""]
EIGHT = [region(i + 1, BORDERS[i], BORDERS[i + 1]) for i in range(8)]


@pytest.fixture
def pd() -> Pd:
    return Pd(list(EIGHT))


@pytest.fixture
def cache(fake_rt) -> RegionCache:
    return RegionCache(CachedStore, fake_rt.rng)


@pytest.fixture
def loader(fake_rt, pd, cache) -> RegionLoader:
    return RegionLoader(fake_rt, pd, cache)


def test_loaded_once(fake_rt, pd, loader) -> None:
    until = fake_rt.now() + 5
    assert fake_rt.run(loader.locate(b"c", until)).id == 2
    assert fake_rt.run(loader.locate(b"bx", until)).id == 2
    assert pd.asked == ["region"]


@pytest.mark.parametrize(("key", "wanted"), [(b"c", 2), (b"d", 2), (b"a", 1), (b"b", 1), (b"q", 8), (b"", 8)])
def test_regions_for_reverse_scans(fake_rt, loader, key, wanted) -> None:
    assert fake_rt.run(loader.locate_end(key, fake_rt.now() + 5)).id == wanted
    assert fake_rt.run(loader.locate_end(key, fake_rt.now() + 5)).id == wanted


def test_a_gap_between_regions_is_waited_for(fake_rt, pd, loader) -> None:
    missing = pd.regions.pop(2)

    def heal() -> None:
        if len(pd.asked) == 6:
            pd.regions.insert(2, missing)

    pd.on_ask = heal
    assert fake_rt.run(loader.locate(b"e", fake_rt.now() + 5)).id == 3


def test_a_lasting_gap_raises_at_the_deadline(fake_rt, pd, loader) -> None:
    pd.regions.pop(2)
    until = fake_rt.now() + 2
    with pytest.raises(RegionUnavailable):
        fake_rt.run(loader.locate(b"e", until))
    assert fake_rt.now() <= until


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(("late", "kind"), [(1, DeadlineExceeded), (5, RegionUnavailable)])
def test_a_gap_is_named_although_the_last_request_had_no_time(fake_rt, pd, loader, reverse, late, kind) -> None:
    def run_out_of_time() -> None:
        if pd.asked.count("region") == late:
            raise DeadlineExceeded("no time left")

    pd.regions.pop(2)
    pd.on_ask = run_out_of_time
    locate = loader.locate_end if reverse else loader.locate
    with pytest.raises(kind, match="no time left") as raised:
        fake_rt.run(locate(b"e", fake_rt.now() + 2))
    assert ("PD does not know the region" in str(raised.value)) is (kind is RegionUnavailable)


@pytest.mark.parametrize("reverse", [False, True])
def test_two_older_responses(fake_rt, pd, cache, loader, reverse: bool) -> None:
    """The caller may ask the store with the second response, but that response does not replace what is known."""
    pd.regions = [region(1, b"", b"")]
    known = cache.insert(region(1, b"", b"m", 2), fake_rt.now())
    locate = loader.locate_end if reverse else loader.locate
    assert fake_rt.run(locate(b"x", fake_rt.now() + 5)).epoch == (1, 1)
    assert pd.asked == ["region", "region"]
    assert cache.locate(b"a", fake_rt.now()) is known
    assert cache.locate(b"x", fake_rt.now()) is None


def test_an_older_response_is_not_taken(fake_rt, pd, cache, loader) -> None:
    """A store has reported a split that PD does not know yet."""
    pd.regions = [region(1, b"", b"")]
    cache.insert(region(1, b"", b"m", 2), fake_rt.now())
    pd.on_ask = lambda: (
        setattr(pd, "regions", [region(1, b"", b"m", 2), region(2, b"m", b"", 2)]) if len(pd.asked) == 2 else None
    )
    assert fake_rt.run(loader.locate(b"x", fake_rt.now() + 5)).id == 2
    assert fake_rt.run(loader.locate(b"a", fake_rt.now() + 5)).meta.version == 2


def test_ranges(fake_rt, pd, cache, loader) -> None:
    """A caller that will need a whole range gets its regions with one request."""
    assert fake_rt.run(loader.locate(b"c", fake_rt.now() + 5, b"g")).id == 2
    assert fake_rt.run(loader.locate(b"f", fake_rt.now() + 5, b"g")).id == 4
    assert pd.asked == ["scan"]


def test_a_gap_in_a_range_is_waited_for(fake_rt, pd, loader) -> None:
    missing = pd.regions.pop(1)
    pd.on_ask = lambda: pd.regions.insert(1, missing) if len(pd.asked) == 3 else None
    assert fake_rt.run(loader.locate(b"c", fake_rt.now() + 5, b"")).id == 2
