"""YCSB's workloads A to F, and single gets and puts. A workload has initial records, and operations for each worker.

A record is one key with one value that contains all fields of YCSB's record; an update writes the whole value. A key is
the prefix, `user` and the scattered record number in 20 digits, so that successive records are not neighbours. Inserts
use the next number. Readers choose only among numbers whose inserts were all acknowledged, so a missing record is an
error of the store. If an insert fails, later records are not read.

Sources: YCSB workloads/workload{a..f} for the mixes, core/src/main/java/site/ycsb/workloads/CoreWorkload.java for what
the operations do, AcknowledgedCounterGenerator.java for the numbers.
"""

import dataclasses
import itertools
import random
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from pytikv.client.arguments import prefix_end
from pytikv.errors import ConfigError
from pytikv.tools.bench.choosers import make_chooser, scattered
from pytikv.tools.bench.stores import Codes, Steps, Store

Operation = tuple[str, Steps[Codes]]
Worker = Callable[[], Operation]
"""Returns the name and the steps of the next operation of one thread or task."""


@dataclasses.dataclass(frozen=True, slots=True)
class Check:
    """The result of checking the data after a run."""

    is_sound: bool
    text: str


class Workload(ABC):
    """`operations` has the names of the operations, and `options` what a report shows of the settings."""

    name: str
    operations: tuple[str, ...]
    options: Mapping[str, object]

    @abstractmethod
    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Return the initial records."""

    @abstractmethod
    def worker(self, number: int, store: Store) -> Worker:
        """Return the operations of one worker."""

    def check(self, store: Store) -> Steps[Check | None]:
        """Check the data after the run. Return None if there is nothing to check."""
        return None
        yield


class Records:
    """Counts records: the next number to insert, and how many exist for certain. Thread-safe."""

    def __init__(self, count: int) -> None:
        self._lock = threading.Lock()
        self._next = itertools.count(count)
        self._acknowledged: set[int] = set()
        self.count = count
        """All records with smaller numbers exist."""

    def begin(self) -> int:
        with self._lock:
            return next(self._next)

    def acknowledge(self, number: int) -> None:
        with self._lock:
            self._acknowledged.add(number)
            while self.count in self._acknowledged:
                self._acknowledged.remove(self.count)
                self.count += 1


@dataclasses.dataclass(frozen=True, slots=True)
class YcsbMix:
    """The shares of the operations, and how records are chosen."""

    shares: Mapping[str, float]
    distribution: str


YCSB: Final[Mapping[str, YcsbMix]] = {
    "a": YcsbMix({"read": 0.5, "update": 0.5}, "zipfian"),
    "b": YcsbMix({"read": 0.95, "update": 0.05}, "zipfian"),
    "c": YcsbMix({"read": 1.0}, "zipfian"),
    "d": YcsbMix({"read": 0.95, "insert": 0.05}, "latest"),
    "e": YcsbMix({"scan": 0.95, "insert": 0.05}, "zipfian"),
    "f": YcsbMix({"read": 0.5, "read_modify_write": 0.5}, "zipfian"),
}


@dataclasses.dataclass
class Ycsb(Workload):
    """A YCSB workload. Records have `fields` times `field_bytes` bytes, and scans read 1 to `scan_length` records."""

    name: str
    mix: YcsbMix
    prefix: bytes
    records: int = 10_000
    fields: int = 10
    field_bytes: int = 100
    scan_length: int = 100
    distribution: str | None = None
    seed: int = 1

    def __post_init__(self) -> None:
        if self.records < 1 or self.scan_length < 1 or self.fields < 0 or self.field_bytes < 0:
            raise ConfigError("records and scan_length must be at least 1, and sizes must not be negative")
        self.distribution = self.distribution or self.mix.distribution
        # This raises ConfigError for an unknown name.
        make_chooser(self.distribution)
        self.numbers = Records(self.records)
        self.value_bytes = self.fields * self.field_bytes
        self.operations = tuple(self.mix.shares)
        names = ("records", "fields", "field_bytes", "scan_length", "distribution", "seed")
        self.options = {name: getattr(self, name) for name in names}

    def key(self, number: int) -> bytes:
        return b"%suser%020d" % (self.prefix, scattered(number))

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        rng = random.Random(self.seed)
        return ((self.key(number), rng.randbytes(self.value_bytes)) for number in range(self.records))

    def worker(self, number: int, store: Store) -> Worker:
        return _YcsbWorker(self, store, random.Random(f"{self.seed}/{number}")).next


class _YcsbWorker:
    def __init__(self, workload: Ycsb, store: Store, rng: random.Random) -> None:
        self._workload = workload
        self._store = store
        self._rng = rng
        self._chooser = make_chooser(str(workload.distribution))
        end = prefix_end(workload.prefix)
        self._names = list(workload.mix.shares)
        self._weights = list(workload.mix.shares.values())
        self._makers: dict[str, Callable[[], Steps[Codes]]] = {
            "read": lambda: store.read(self._key()),
            "update": lambda: store.write(self._key(), self._value()),
            "insert": self._insert,
            "scan": lambda: store.scan(self._key(), end, 1 + rng.randrange(workload.scan_length)),
            "read_modify_write": self._read_modify_write,
        }

    def next(self) -> Operation:
        name = self._names[0] if len(self._names) == 1 else self._rng.choices(self._names, self._weights)[0]
        return name, self._makers[name]()

    def _key(self) -> bytes:
        return self._workload.key(self._chooser.choose(self._rng, self._workload.numbers.count))

    def _value(self) -> bytes:
        return self._rng.randbytes(self._workload.value_bytes)

    def _read_modify_write(self) -> Steps[Codes]:
        value = self._value()
        # As in YCSB, the new value does not depend on the old one.
        return self._store.change({self._key(): lambda _: value}, {})

    def _insert(self) -> Steps[Codes]:
        numbers = self._workload.numbers
        number = numbers.begin()
        failed = yield from self._store.write(self._workload.key(number), self._value())
        numbers.acknowledge(number)
        return failed


def ycsb(letter: str, prefix: bytes, **options: object) -> Ycsb:
    """Return YCSB's workload `letter`, a to f. `options` are fields of `Ycsb`. Raises ConfigError."""
    mix = YCSB.get(letter.lower())
    if mix is None:
        raise ConfigError(f"unknown YCSB workload {letter!r}: use one of {', '.join(YCSB)}")
    return Ycsb(f"ycsb-{letter.lower()}", mix, prefix, **options)  # type: ignore[arg-type]  # the options are its fields


class Points(Workload):
    """One kind of operation, `get` or `put`, on uniformly chosen keys of one length."""

    def __init__(self, kind: str, prefix: bytes, *, keys: int, value_bytes: int, seed: int) -> None:
        self.name = kind
        self._prefix = prefix
        self._keys = keys
        self._value = random.Random(seed).randbytes(value_bytes)
        self._seed = seed
        self.operations = (kind,)
        self.options = {"keys": keys, "value_bytes": value_bytes, "seed": seed}

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        return ((b"%s%08d" % (self._prefix, number), self._value) for number in range(self._keys))

    def worker(self, number: int, store: Store) -> Worker:
        rng = random.Random(f"{self._seed}/{number}")

        def operation() -> Operation:
            key = b"%s%08d" % (self._prefix, rng.randrange(self._keys))
            return self.name, store.read(key) if self.name == "get" else store.write(key, self._value)

        return operation
