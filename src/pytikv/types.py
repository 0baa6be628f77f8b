"""Value types: timestamps, results, and the cluster's regions and stores.

All are immutable. Ranges are half-open `[start_key, end_key)`; `b""` is unbounded on either side.
"""

import dataclasses
import datetime as dt
import enum
from typing import Final, NamedTuple

LOGICAL_BITS: Final = 18
"""The number of low bits of a timestamp that count within a millisecond."""

MAX_TIMESTAMP: Final = (1 << 64) - 1


class Timestamp(int):
    """A timestamp of the cluster's oracle: 46 bits of Unix milliseconds, 18 bits of counter.

    Source: client-go oracle/oracle.go.

    >>> ts = Timestamp.compose(1_700_000_000_000, 5)
    >>> ts.physical_ms, ts.logical
    (1700000000000, 5)
    """

    __slots__ = ()

    @classmethod
    def compose(cls, physical_ms: int, logical: int = 0) -> Timestamp:
        """Build a timestamp from its parts."""
        return cls((physical_ms << LOGICAL_BITS) + logical)

    @property
    def physical_ms(self) -> int:
        """Unix time in milliseconds."""
        return int(self) >> LOGICAL_BITS

    @property
    def logical(self) -> int:
        """The counter within the millisecond."""
        return int(self) & ((1 << LOGICAL_BITS) - 1)

    @property
    def datetime(self) -> dt.datetime:
        """The time as an aware datetime in UTC."""
        # On Windows, `fromtimestamp` fails for the largest timestamps.
        return dt.datetime(1970, 1, 1, tzinfo=dt.UTC) + dt.timedelta(milliseconds=self.physical_ms)


class Keep(enum.Enum):
    """The type of `KEEP`."""

    KEEP = "keep"


KEEP: Final = Keep.KEEP
"""As the `ttl` of a compare-and-swap: read the key's present TTL first and set it again (two steps, not atomic)."""


class NoExpiry(enum.Enum):
    """The type of `NO_EXPIRY`."""

    NO_EXPIRY = "no expiry"


NO_EXPIRY: Final = NoExpiry.NO_EXPIRY
"""As a `ttl`: the key never expires. A compare-and-swap needs this to remove an expiry; elsewhere None is the same."""

TimeToLive = int | dt.timedelta | NoExpiry | None
"""The argument `ttl` of a raw write: at least 1 second, a positive timedelta, or no expiry.

A timedelta is rounded up to whole seconds.
"""


class KeyRange(NamedTuple):
    """A range of keys. The end is excluded; `b""` means no limit."""

    start_key: bytes
    end_key: bytes

    def contains(self, key: bytes) -> bool:
        """Return whether `key` is in the range."""
        return self.start_key <= key and (not self.end_key or key < self.end_key)


EVERYTHING: Final = KeyRange(b"", b"")
"""All keys."""


class CompareAndSwap(NamedTuple):
    """Result of a compare-and-swap: whether the swap was done, and the value found (None: no such key).

    It is true if the swap was done.
    """

    swapped: bool
    previous: bytes | None

    def __bool__(self) -> bool:
        return self.swapped


class Versioned(NamedTuple):
    """A value and the timestamp of its commit."""

    value: bytes
    commit_ts: Timestamp


@dataclasses.dataclass(frozen=True, slots=True)
class Consistency:
    """Result of comparing the locks, records and values of a store. `str` gives a summary."""

    keys: int
    locks: int
    writes: int
    """Number of write records."""
    values: int
    """Number of long values, which are stored separately."""
    damage: int
    """Number of problems that affect reads or guarantees."""
    leftovers: int
    """Number of problems that only waste space."""
    problems: tuple[str, ...]
    """The first problems, each with its key."""

    @property
    def is_sound(self) -> bool:
        """Whether there is no damage."""
        return not self.damage

    def __str__(self) -> str:
        head = f"{self.keys} keys with {self.locks} locks, {self.writes} records, {self.values} long values"
        hidden = self.damage + self.leftovers - len(self.problems)
        tail = [f"... and {hidden} more"] if hidden else []
        return "\n".join([f"{head}: {self.damage} damaged, {self.leftovers} leftovers", *self.problems, *tail])


class Checksum(NamedTuple):
    """Checksum of a range: the combined CRC-64 of all pairs, their number and their size."""

    crc64_xor: int
    total_kvs: int
    total_bytes: int


@dataclasses.dataclass(frozen=True, slots=True)
class Peer:
    """A replica of a region on a store. Role as in metapb: 0 voter, 1 learner, 2 incoming, 3 demoting."""

    id: int
    store_id: int
    role: int = 0
    is_witness: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class Region:
    """A range of keys with its replicas. Keys are encoded as in PD (memcomparable for transactions and API v2)."""

    id: int
    start_key: bytes
    end_key: bytes
    conf_ver: int
    version: int
    peers: tuple[Peer, ...]
    leader: Peer | None = None
    down_peer_ids: frozenset[int] = frozenset()
    pending_peer_ids: frozenset[int] = frozenset()

    def contains(self, key: bytes) -> bool:
        """Return whether `key`, encoded like the borders, is in the region."""
        return self.start_key <= key and (not self.end_key or key < self.end_key)


@dataclasses.dataclass(frozen=True, slots=True)
class Store:
    """A TiKV process. `state` as metapb.StoreState: 0 Up, 1 Offline, 2 Tombstone."""

    id: int
    address: str
    status_address: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    state: int = 0
    version: str = ""
    git_hash: str = ""
    """The Git commit of the TiKV build; empty for pytikv's own servers."""
