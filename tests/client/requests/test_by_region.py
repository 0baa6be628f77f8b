"""Work that is divided by region: parts at once, repeated divisions, halves and failures."""

from collections.abc import Iterator, Sequence

import pytest

from pytikv.client.connections.backoff import Backoffer
from pytikv.client.requests.by_region import halves, run_by_region
from pytikv.client.requests.sender import Call, RegionStale
from pytikv.errors import InvalidArgument, ServerError, TikvError
from pytikv.rt.caller import CallerRuntime


@pytest.fixture
def rt() -> Iterator[CallerRuntime]:
    runtime = CallerRuntime()
    yield runtime
    runtime.close()


class Regions:
    """Regions that hold numbers up to a border each. `refuse` are numbers that fail, `sent` what was sent."""

    def __init__(self, rt: CallerRuntime, *borders: int, refuse: Sequence[int] = ()) -> None:
        self.rt = rt
        self.borders = borders
        self.refuse = refuse
        self.sent: list[tuple[int, ...]] = []
        self.running = self.most_running = 0

    async def divide(self, items: Sequence[int], call: Call) -> list[tuple[int, Sequence[int]]]:
        groups = [(border, [item for item in items if low <= item < border]) for low, border in self.ranges()]
        return [(border, group) for border, group in groups if group]

    def ranges(self) -> list[tuple[int, int]]:
        return list(zip((0, *self.borders), self.borders, strict=False))

    async def send(self, border: int, items: Sequence[int], call: Call) -> None:
        self.running += 1
        self.most_running = max(self.running, self.most_running)
        await self.rt.sleep(0)
        self.running -= 1
        if border not in self.borders:
            raise RegionStale
        self.sent.append(tuple(items))
        if set(items) & set(self.refuse):
            raise InvalidArgument(f"refused: {items}")

    def run(self, items: Sequence[int], *, stops: bool = False, limit: int = 8) -> dict[tuple[int, ...], TikvError]:
        async def work() -> dict[tuple[int, ...], TikvError]:
            call = Call(Backoffer(self.rt, self.rt.now() + 5))
            failed = await run_by_region(
                self.rt, items, call, self.divide, self.send, limit=limit, stops=stops, smaller=halves
            )
            return {tuple(part): error for part, error in failed}

        return self.rt.run(work())


def test_each_region_gets_its_part_within_the_limit(rt: CallerRuntime) -> None:
    regions = Regions(rt, 10, 20, 30, 40)
    assert regions.run([1, 2, 11, 21, 31], limit=2) == {}
    assert sorted(regions.sent) == [(1, 2), (11,), (21,), (31,)]
    assert regions.most_running == 2


def test_only_the_part_of_a_changed_region_is_divided_again(rt: CallerRuntime) -> None:
    regions = Regions(rt, 10, 20)
    divide = regions.divide

    async def divide_and_split(items: Sequence[int], call: Call) -> list[tuple[int, Sequence[int]]]:
        parts = await divide(items, call)
        regions.borders = (10, 15, 21)
        return parts

    regions.divide = divide_and_split  # type: ignore[method-assign]
    assert regions.run([1, 11, 16]) == {}
    assert sorted(regions.sent) == [(1,), (11,), (16,)]


def test_a_refused_part_is_halved_until_one_item_remains(rt: CallerRuntime) -> None:
    failed = Regions(rt, 10, 20, refuse=[3]).run([1, 2, 3, 4, 11])
    assert list(failed) == [(3,)]


def test_the_first_failure_can_stop_the_rest(rt: CallerRuntime) -> None:
    regions = Regions(rt, 10, 20, 30, refuse=[1])
    with pytest.raises(InvalidArgument):
        regions.run([1, 11, 21], stops=True, limit=1)
    assert regions.sent == [(1,)]


def test_a_failed_division_is_a_failure_of_its_part(rt: CallerRuntime) -> None:
    regions = Regions(rt, 10)

    async def divide(items: Sequence[int], call: Call) -> list[tuple[int, Sequence[int]]]:
        raise ServerError("PD is down")

    regions.divide = divide  # type: ignore[method-assign]
    assert list(regions.run([1, 2])) == [(1, 2)]
    with pytest.raises(ServerError):
        regions.run([1, 2], stops=True)


@pytest.mark.parametrize(
    ("keys", "groups"),
    [
        ("ab", ["ab"]),
        ("bc", ["b", "c"]),
        ("dc", ["cd"]),
        ("fg", ["fg"]),
        ("ga", ["a", "g"]),
        ("edcba", ["ab", "cd", "e"]),
    ],
)
def test_a_key_at_a_border_belongs_to_the_next_region(model, keys, groups):
    model.split(b"c")
    model.split(b"e")
    kv = model.client()
    for _ in ("unknown regions", "cached regions"):
        model.calls.clear()
        kv.batch_delete([key.encode() for key in keys])
        assert [b"".join(sorted(request.keys)).decode() for _, _, request in model.calls] == groups


def test_a_range_that_ends_at_a_border_leaves_the_next_region_alone(model):
    model.split(b"c")
    model.client().checksum(b"a", b"c")
    assert len(model.calls) == 1


def test_a_part_is_halved_in_the_middle():
    assert halves("abcdefg", InvalidArgument("x")) == ("abc", "defg")
