"""The mark that a restore or a copy keeps in its target until the run is finished, and its states. No I/O.

A marker says where the data comes from, which spans are written, and which run may write. `store/marking.py` stores it.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from pytikv.backup.spans import KINDS, Span
from pytikv.client.arguments import prefix_end
from pytikv.client.txn.reads.restores import RESERVED_PREFIX

MARKER_PREFIX: Final = RESERVED_PREFIX
RESERVED: Final = [Span(kind, MARKER_PREFIX, prefix_end(MARKER_PREFIX)) for kind in KINDS]


class State(enum.Enum):
    """Where a run stands."""

    ABSENT = "there is no marker"
    DELETING = "the run deletes what is in its way, so no other run can continue it"
    WRITING = "the run writes its spans, or was killed while it did"
    STOPPED = "the run has failed, and none of its writes is still on its way"
    FOLLOWING = "the spans are written, and a follower applies the later commits"


class Event(enum.Enum):
    """What a run does to a marker."""

    CLAIM = enum.auto()
    CLEAR = enum.auto()
    TAKE_OVER = enum.auto()
    DISCARD = enum.auto()
    STOP = enum.auto()
    FOLLOW = enum.auto()
    FINISH = enum.auto()
    WITHDRAW = enum.auto()


TRANSITIONS: Final = {
    (State.ABSENT, Event.CLAIM): State.WRITING,
    (State.ABSENT, Event.CLEAR): State.DELETING,
    (State.DELETING, Event.CLAIM): State.WRITING,
    (State.DELETING, Event.DISCARD): State.DELETING,
    (State.DELETING, Event.WITHDRAW): State.ABSENT,
    (State.WRITING, Event.TAKE_OVER): State.WRITING,
    (State.WRITING, Event.DISCARD): State.DELETING,
    (State.WRITING, Event.STOP): State.STOPPED,
    (State.WRITING, Event.FOLLOW): State.FOLLOWING,
    (State.WRITING, Event.FINISH): State.ABSENT,
    (State.WRITING, Event.WITHDRAW): State.ABSENT,
    (State.STOPPED, Event.TAKE_OVER): State.WRITING,
    (State.STOPPED, Event.DISCARD): State.DELETING,
    (State.FOLLOWING, Event.TAKE_OVER): State.FOLLOWING,
    (State.FOLLOWING, Event.DISCARD): State.DELETING,
    (State.FOLLOWING, Event.FINISH): State.ABSENT,
}
"""Every change of a marker, apart from the progress that a run saves within a state."""


class Unfinished(msgspec.Struct, frozen=True):
    """A restore or a copy that is running or has stopped half-way. `str` gives a summary.

    Attributes:
        operation: "restore" or "copy".
        source: The folder or the store that the data comes from.
        spans: What is being written: ranges with `kind`, `start` and `end`.
        ts: Timestamp of the transactional data in the source.
        position: For a copy that follows: the timestamp of the source whose state the range has. Otherwise None.
        source_holds: The restore or copy into the source that was unfinished at `position`, if there was one. The
            range has only a part of its data. Otherwise a false value.
        ended: Why no follower can continue the copy, if one has lost changes. Otherwise a false value.
    """

    operation: str
    source: str
    spans: list[Span]
    identity: str
    ts: int | None = None
    run: str = ""
    done: list[Span] = msgspec.field(default_factory=list)
    txn_pairs: int = 0
    raw_pairs: int = 0
    payload: int = 0
    expiring: int = 0
    expired: int = 0
    tables: list[str] = msgspec.field(default_factory=list)
    began: float | None = None
    txn_digest: int | None = None
    raw_digest: int | None = None
    last_expiry: int = 0
    is_stopped: bool = False
    follows: bool = False
    position: int | None = None
    # Only a copy that follows stores these.
    last_commit: int | UnsetType = UNSET
    untouched_until: int | UnsetType = UNSET
    # Only a restore stores this: whether its moment was named `latest`.
    is_latest: bool | UnsetType = UNSET
    # Only a copy that has a part of a restore stores this.
    source_holds: str | UnsetType = UNSET
    # Only a copy whose follower has lost changes stores this.
    ended: str | UnsetType = UNSET

    def __str__(self) -> str:
        what = [f"table {name!r}" for name in self.tables] or map(str, self.spans)
        half = f" (which held {self.source_holds})" if self.source_holds else ""
        return f"an unfinished {self.operation} of {' and '.join(what)} from {self.source}{half}"

    @property
    def advice(self) -> str:
        """How to get rid of the marker."""
        if state_of(self) is State.DELETING:
            return f"it was stopped while it deleted keys, so run that {self.operation} again with --start-over"
        if self.ended:
            return "its follower has lost changes, so run that copy again with --follow and --start-over"
        if self.follows:
            return "run that copy with --follow unless it still runs, and finish it with Ctrl-C or SIGTERM"
        return f"run that {self.operation} again to finish it"

    @property
    def key(self) -> bytes:
        """The key of the marker."""
        return MARKER_PREFIX + hash_of(self.spans)


def hash_of(spans: Sequence[Span]) -> bytes:
    """Return the part of a reserved key that stands for the spans of a run."""
    return hashlib.sha256(msgspec.json.encode(spans)).hexdigest()[:16].encode()


def job_name(marker: Unfinished) -> str:
    """Return the name of a run among the jobs of its target."""
    return f"{marker.operation}:{hash_of(marker.spans)[:8].decode()}"


def state_of(marker: Unfinished | None) -> State:
    """Return the state that the stored fields stand for."""
    if marker is None:
        return State.ABSENT
    if not marker.identity:
        return State.DELETING
    if marker.position is not None:
        return State.FOLLOWING
    if marker.is_stopped:
        return State.STOPPED
    return State.WRITING


def next_state(marker: Unfinished | None, event: Event) -> State:
    """Look up a transition. One that the table lacks is a bug."""
    state = state_of(marker)
    if (state, event) not in TRANSITIONS:
        raise AssertionError(f"a marker in the state {state.name} has no transition for {event.name}")
    return TRANSITIONS[state, event]


def in_state(marker: Unfinished, state: State) -> Unfinished:
    """Return a marker with the stored fields that stand for a state."""
    if state is State.DELETING:
        # No release continues from a marker without an identity.
        return replace(marker, identity="", done=[], is_stopped=False, position=None, source_holds=UNSET, ended=UNSET)
    if state is State.FOLLOWING:
        return replace(marker, position=marker.position or marker.ts, is_stopped=False)
    return replace(marker, is_stopped=state is State.STOPPED)
