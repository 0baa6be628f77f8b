"""The entries, states, snapshots and messages that Raft members store and send.

Kinds have the same numbers as in etcd's raftpb and TiKV's eraftpb. Logs, messages and storages share entries, so an
entry must never be changed. `NO_ID` means "no member".

Sources: etcd-io/raft raftpb/raft.proto; kvproto eraftpb.proto.
"""

import dataclasses
import enum
from collections.abc import Sequence
from typing import Final

NO_ID: Final = 0
NO_LIMIT: Final = (1 << 64) - 1


class EntryKind(enum.IntEnum):
    """What an entry's data is for."""

    NORMAL = 0
    CONF_CHANGE = 1


class MessageKind(enum.IntEnum):
    """The purpose of a message. Those without a sender are from a member to itself."""

    CAMPAIGN = 0
    BEAT = 1
    PROPOSE = 2
    APPEND = 3
    APPEND_RESPONSE = 4
    VOTE = 5
    VOTE_RESPONSE = 6
    SNAPSHOT = 7
    HEARTBEAT = 8
    HEARTBEAT_RESPONSE = 9
    UNREACHABLE = 10
    SNAPSHOT_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESPONSE = 16
    PRE_VOTE = 17
    PRE_VOTE_RESPONSE = 18
    FORGET_LEADER = 23


@dataclasses.dataclass(slots=True)
class Entry:
    """A log entry. The application defines its data, also that of a configuration change."""

    term: int
    index: int
    data: bytes = b""
    kind: EntryKind = EntryKind.NORMAL

    @property
    def size(self) -> int:
        """The size of the entry in protobuf, which counts towards the limits."""
        size = 2 + (self.term.bit_length() - 1) // 7 + 2 + (self.index.bit_length() - 1) // 7
        if self.data:
            size += 2 + (len(self.data).bit_length() - 1) // 7 + len(self.data)
        return size + 2 if self.kind else size


def limit_entries(entries: Sequence[Entry], max_size: int) -> list[Entry]:
    """Return as many of the first `entries` as fit in `max_size` bytes, but at least one."""
    if max_size >= NO_LIMIT:
        return list(entries)
    size = 0
    for count, entry in enumerate(entries):
        size += entry.size
        if size > max_size and count:
            return list(entries[:count])
    return list(entries)


class ConfChangeKind(enum.IntEnum):
    """What a configuration change does to a member."""

    ADD_VOTER = 0
    REMOVE = 1
    UPDATE = 2
    ADD_LEARNER = 3


@dataclasses.dataclass(frozen=True, slots=True)
class ConfChange:
    """A configuration change: one member, and what happens to it."""

    kind: ConfChangeKind
    member: int


@dataclasses.dataclass(frozen=True, slots=True)
class ConfState:
    """The ids of a group's members, in ascending order."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True)
class HardState:
    """The state that a member must keep on disk."""

    term: int = 0
    vote: int = NO_ID
    commit: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class Snapshot:
    """The application's state after the entry at (index, term). The default is empty."""

    index: int = 0
    term: int = 0
    conf: ConfState = ConfState()
    data: bytes = b""


@dataclasses.dataclass(frozen=True, slots=True)
class ReadState:
    """A response to `read_index`: the read may start once the entry at `index` is applied."""

    index: int
    context: bytes


@dataclasses.dataclass(slots=True)
class Message:
    """A message. `log_term` is the term of the entry at `index`. `term` is 0 in a message from a member to itself."""

    kind: MessageKind
    to: int = NO_ID
    sender: int = NO_ID
    term: int = 0
    log_term: int = 0
    index: int = 0
    commit: int = 0
    entries: Sequence[Entry] = ()
    rejected: bool = False
    hint: int = 0
    """In a rejection, the last index at which the logs may match."""
    context: bytes = b""
    snapshot: Snapshot | None = None
