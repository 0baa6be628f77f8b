"""Choose the records of a workload: uniform, zipfian, latest or hotspot. The caller passes the random generator.

A chooser returns a number below the current count of records, so it also covers a growing set. As in YCSB, popular
records are spread over all records by a hash (`scattered`).

* Zipfian, exponent 0.99: rank r has a probability proportional to 1 / (r + 1) ** 0.99, by the method of Gray and
  others, "Quickly Generating Billion-Record Synthetic Databases" (SIGMOD 1994). The harmonic sum takes n steps for n
  records. If the set grows, only the new terms are added; if the set shrinks, the sum is computed again.
* Latest: zipfian by age. The newest record is the most popular.
* Hotspot: a share of the operations uses a share of the records, uniformly.

Sources of the constants: YCSB core/src/main/java/site/ycsb/generator/{ZipfianGenerator,ScrambledZipfianGenerator,
SkewedLatestGenerator,HotspotIntegerGenerator}.java and Utils.java (FNV-1a, 64 bits).
"""

from collections.abc import Callable
from typing import Final, Protocol

from pytikv.errors import ConfigError

ZIPFIAN_EXPONENT: Final = 0.99
HOT_SET_SHARE: Final = 0.2
HOT_OPERATIONS_SHARE: Final = 0.8

_FNV_BASIS: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_MASK: Final = (1 << 64) - 1


class RandomSource(Protocol):
    """The methods of `random.Random` that choosers use."""

    def random(self) -> float:
        """Return a number of [0, 1)."""
        ...

    def randrange(self, stop: int, /) -> int:
        """Return an integer of [0, stop)."""
        ...


class Chooser(Protocol):
    """Chooses records for one worker. Not thread-safe."""

    def choose(self, rng: RandomSource, count: int) -> int:
        """Return the number of a record, below `count`."""
        ...


def scattered(number: int) -> int:
    """Return the 64-bit FNV-1a hash of `number`, which determines the record's position among the keys."""
    found = _FNV_BASIS
    for _ in range(8):
        found = ((found ^ (number & 0xFF)) * _FNV_PRIME) & _MASK
        number >>= 8
    return found


class Uniform:
    """All records have the same probability."""

    def choose(self, rng: RandomSource, count: int) -> int:
        return rng.randrange(count)


class ZipfianRank:
    """Chooses ranks. 0 is the most popular."""

    def __init__(self) -> None:
        self._count = 0
        self._sum = 0.0
        self._eta = 0.0
        self._first_two = 1.0 + 0.5**ZIPFIAN_EXPONENT
        self._alpha = 1.0 / (1.0 - ZIPFIAN_EXPONENT)

    def choose(self, rng: RandomSource, count: int) -> int:
        if count != self._count:
            self._resize(count)
        where = rng.random()
        scaled = where * self._sum
        if scaled < 1.0:
            return 0
        if scaled < self._first_two:
            return 1 if count > 1 else 0
        return min(int(count * (self._eta * where - self._eta + 1.0) ** self._alpha), count - 1)

    def _resize(self, count: int) -> None:
        if count < self._count:
            self._count, self._sum = 0, 0.0
        self._sum += sum(rank**-ZIPFIAN_EXPONENT for rank in range(self._count + 1, count + 1))
        self._count = count
        rest = 1.0 - self._first_two / self._sum
        self._eta = (1.0 - (2.0 / count) ** (1.0 - ZIPFIAN_EXPONENT)) / rest if rest > 0 else 1.0


class Zipfian(ZipfianRank):
    """Zipfian popularity, spread over all records."""

    def choose(self, rng: RandomSource, count: int) -> int:
        return scattered(super().choose(rng, count)) % count


class Latest(ZipfianRank):
    """Newer records are more popular."""

    def choose(self, rng: RandomSource, count: int) -> int:
        return count - 1 - super().choose(rng, count)


class Hotspot:
    """`operations_share` of the operations take the first `set_share` of the records."""

    def __init__(self, set_share: float = HOT_SET_SHARE, operations_share: float = HOT_OPERATIONS_SHARE) -> None:
        self._set_share = set_share
        self._operations_share = operations_share

    def choose(self, rng: RandomSource, count: int) -> int:
        hot = max(1, int(count * self._set_share))
        if rng.random() < self._operations_share or hot == count:
            return rng.randrange(hot)
        return hot + rng.randrange(count - hot)


_KINDS: Final[dict[str, Callable[[], Chooser]]] = {
    "uniform": Uniform,
    "zipfian": Zipfian,
    "latest": Latest,
    "hotspot": Hotspot,
}
CHOOSERS: Final = tuple(_KINDS)


def make_chooser(name: str) -> Chooser:
    """Return one of the `CHOOSERS`. Raises ConfigError for an unknown name."""
    if name not in _KINDS:
        raise ConfigError(f"unknown distribution {name!r}: use one of {', '.join(CHOOSERS)}")
    return _KINDS[name]()
