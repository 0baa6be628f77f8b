r"""The mark that a restore or a copy keeps in its target until the run is finished, and its states. No I/O.

A marker says where the data comes from, which spans are written, and which run may write. `store/marking.py` stores it.

Restores, copies and followers keep their state under `\xff\xffpytikv/unfinished/`. The values are JSON, and any keys
inside the JSON are encoded in base64. The *source* is where the data comes from, and the *target* is the cluster that a
restore or copy writes to.

* `HASH`, a *marker* (in the target of an unfinished restore or copy): the source, and the key ranges that are already
  written. The marker is a transactional key, unless the target uses API v1 and receives raw data
* `record/HASH`, a *restore record* (stays for ever in the target of a restore or copy that wrote transactional
  keys): `written` lists the restored ranges as pairs of keys. `ts` is the timestamp up to which these ranges were
  written. `operation` has the value `standby` from the moment when a copy begins to follow new commits until the copy
  finishes
* `record/HASH/source` (stays for ever in the target of a copy): a restore record with a timestamp of the target. The
  copy stores it when it passes on data that somebody has restored into its source
* `record/follower/ID`, a *follower's note* (in the source of a follower): an object named `follower`. Its `start` and
  `end` are the followed key range, and `since` is a timestamp. `run` is the id of the run that is currently allowed to
  follow. `series` is the same for all logs that have the same key range and the same parent folder, and `name` is the
  name of this log's folder. `reached` is the newest commit that the follower has passed on
* `record/~~deleted/...`, the note of a range delete; see `client/txn/admin/deletion_notes.py`
* `running/step/HASH/BEGAN/KEY`, a *receipt* (in the target of an unfinished restore or copy): what one transaction has
  written, in the format of a job's part: the key range that begins at KEY, the counts `pairs` and `bytes`, and the
  notes `digest` and `commit_ts`. HASH is that of the marker, and BEGAN is the marker's field `began`. KEY is cut after
  1,024 bytes
* other keys that begin with `running/` (in a cluster with an unfinished job, such as an index build): the job, and the
  pieces into which its work is divided

These keys are also used in the following ways:

* A watch refuses to resume from a position before a restore. This means any position that is below the `ts` of a
  restore record, or that is older than the deletion of that restore's marker.
* If a lease is stored in the ranges of a restore record, the lease's next `token` is larger than the time of the
  record's `ts` in microseconds.
* The transactions of a restore or copy have `txn_source=255`. When an open watch sees such a transaction, the watch
  reads the restore records.
* A scan by pytikv returns restore records and followers' notes only if the scan's start key is itself among the
  reserved keys. Other TiKV clients see these keys in any scan that covers them.
* The marker of `copy --follow` has additional fields. `position` and `last_commit` mean the same as in the head of a
  log. `untouched_until` is a timestamp of the target, up to which no other program has written to the target.
  `source_holds` describes any restore or copy into the source that was unfinished at `position`. If the follower has
  lost changes, `ended` says why no follower can continue the copy.
* When `copy --follow` finishes, all saved watch positions for the target become invalid. A watch that is open at that
  moment keeps running.
* The follower writes `reached` with `txn_source=256`, which hides these writes from watches.
* `unsafe_destroy_range` first deletes the notes of all followers whose ranges overlap its range. The missing
  note tells a follower that it has lost changes.
* The note of a follower that you have abandoned stays in the cluster. You may delete such a note.
"""

import enum
import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from pytikv.backup.spans import KINDS, Span
from pytikv.client.arguments import prefix_end
from pytikv.client.unfinished import RESERVED_PREFIX

MARKER_PREFIX: Final = RESERVED_PREFIX
RESERVED: Final = [Span(kind, MARKER_PREFIX, prefix_end(MARKER_PREFIX)) for kind in KINDS]


class State(enum.Enum):
    """The state of a restore or copy, according to its marker."""

    ABSENT = "there is no marker"
    DELETING = "the run deletes what is in its way, so no other run can continue it"
    WRITING = "the run writes its spans, or was killed while it did"
    STOPPED = "the run has failed, and none of its writes is still on its way"
    FOLLOWING = "the spans are written, and a follower applies the later commits"


class Event(enum.Enum):
    """An action of a restore or copy that changes the state of its marker."""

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
"""The allowed state changes. Saving progress does not change the state, and so is not listed."""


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
    # Stored only by a restore: whether it restores to the end of the log, rather than to a given time.
    is_latest: bool | UnsetType = UNSET
    # Stored only by a copy whose source was itself in the middle of a restore or copy.
    source_holds: str | UnsetType = UNSET
    # Only a copy whose follower has lost changes stores this.
    ended: str | UnsetType = UNSET

    def __str__(self) -> str:
        what = [f"table {name!r}" for name in self.tables] or map(str, self.spans)
        half = f" (which held {self.source_holds})" if self.source_holds else ""
        return f"an unfinished {self.operation} of {' and '.join(what)} from {self.source}{half}"

    @property
    def advice(self) -> str:
        """The action that an error message recommends for finishing this restore or copy."""
        if state_of(self) is State.DELETING:
            return f"it was stopped while it deleted keys, so run that {self.operation} again with --start-over"
        if self.ended:
            return "its follower has lost changes, so run that copy again with --follow and --start-over"
        if self.follows:
            return "continue that copy with --follow unless it still runs, or finish it with --finish"
        return f"run that {self.operation} again to finish it"

    @property
    def key(self) -> bytes:
        """The key of the marker."""
        return MARKER_PREFIX + hash_of(self.spans)


def hash_of(spans: Sequence[Span]) -> bytes:
    """Return the hash of `spans` that appears in the keys of their marker, restore record and receipts."""
    return hashlib.sha256(msgspec.json.encode(spans)).hexdigest()[:16].encode()


def job_name(marker: Unfinished) -> str:
    """Return the name under which `pytikv jobs ls` lists this restore or copy."""
    return f"{marker.operation}:{hash_of(marker.spans)[:8].decode()}"


def state_of(marker: Unfinished | None) -> State:
    """Derive the state from the fields of `marker`. None means that there is no marker."""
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
    """Return the state of `marker` after `event`. Raises AssertionError if `TRANSITIONS` does not allow the event."""
    state = state_of(marker)
    if (state, event) not in TRANSITIONS:
        raise AssertionError(f"a marker in the state {state.name} has no transition for {event.name}")
    return TRANSITIONS[state, event]


def in_state(marker: Unfinished, state: State) -> Unfinished:
    """Return a copy of `marker` with its fields changed so that `state_of` returns `state`."""
    if state is State.DELETING:
        # Clearing the identity keeps every release, including older ones, from resuming this run.
        return replace(marker, identity="", done=[], is_stopped=False, position=None, source_holds=UNSET, ended=UNSET)
    if state is State.FOLLOWING:
        return replace(marker, position=marker.position or marker.ts, is_stopped=False)
    return replace(marker, is_stopped=state is State.STOPPED)
