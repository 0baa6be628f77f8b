"""What a watch returns: changes, transactions and its lag."""

import dataclasses
from typing import Final, Literal, NamedTuple, Protocol

from pytikv.types import Timestamp

LagReason = Literal["none", "scan", "lock", "unavailable", "reader"]

RESTORE_SOURCE: Final = 255
"""The `txn_source` of restores and copies. Stores hide larger ones from watches, and programs may use this one too."""
HIDDEN_SOURCE: Final = 256
"""The `txn_source` of pytikv's own notes, which no watch delivers."""


class Change(NamedTuple):
    """A committed write of one key."""

    key: bytes
    value: bytes | None
    """The new value. None: the key was deleted."""
    old: bytes | None
    """The value before. None: the key did not exist or its value was empty; TiKV does not tell which."""
    commit_ts: Timestamp
    resume_ts: Timestamp
    """The position to store after this change was handled. A watch from there misses nothing."""
    start_ts: Timestamp
    """The `txn.id` of the committed transaction. Several transactions can have the same `commit_ts`."""
    source: int
    """The transaction's option `txn_source`."""


class Committed(Protocol):
    """What all kinds of changes have: those of keys, and those of the records of a table."""

    @property
    def commit_ts(self) -> Timestamp: ...

    @property
    def resume_ts(self) -> Timestamp: ...

    @property
    def start_ts(self) -> Timestamp: ...

    @property
    def source(self) -> int: ...


@dataclasses.dataclass(frozen=True, slots=True)
class ChangeSet[C: Committed]:
    """The changes that one transaction made in the watched range, in key order.

    A set without changes is a progress mark. All its timestamps are the watch's position.
    """

    changes: tuple[C, ...]
    commit_ts: Timestamp
    resume_ts: Timestamp
    """The position to store after these changes were handled."""
    start_ts: Timestamp
    source: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class Lag:
    """How far a watch is behind PD's time, and why."""

    seconds: float
    reason: LagReason
    """`none`: the usual wait for the stores. `scan`: a store is sending history. `lock`: a transaction has not ended.
    `unavailable`: a region cannot be reached. `reader`: your code has not yet read the buffered changes."""
    detail: str = ""
    """Names the region, the transaction or the error."""
