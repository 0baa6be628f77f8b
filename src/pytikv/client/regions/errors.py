"""What to do about each region error: one table with every kind in `errorpb.Error`.

A store that cannot serve a request responds with a region error. `classify` returns a `Verdict`: the action, the wait
before the action, the exception if the call ends, and whether a write may have been applied. The request sender carries
out the verdict.

Two kinds are recognized by their text, as in client-go: "Deadline is exceeded" (the store gave up before the request
ran) and "invalid max_ts update". An unknown kind from a newer TiKV has only a message: another replica is asked, then
the region is looked up again.

After most kinds the request was certainly not executed. The exceptions have `Rule.may_have_applied`:

* `undetermined_result` says so.
* `stale_command`: a former leader has found another leader's entry where it expected the command. That is a refusal,
  unless the replica has skipped a part of the log with a snapshot. For that it must have been cut off while its
  successor was elected, and wrote and truncated that part.
* `region_not_found`: a peer that is removed from its store gives this response to all its running commands. A peer that
  lags can be removed moments after it has handed over its leadership. So it is a refusal only if the message
  says so, or if the region has ended in a merge, which first applies all its commands.

`is_refusal` finds the cases in which the last two leave no doubt. client-go treats all of them as refusals. Then
compare_and_swap would report a successful swap as failed.

Source: client-go internal/locate/region_request.go (onRegionErrorWithKind), replica_selector.go; TiKV 6.5 and 8.5
components/raftstore/src/store: peer.rs (find_proposal, destroy), fsm/apply.rs (handle_registration), fsm/peer.rs
(handle_gc_peer_msg), worker/read.rs (redirect).
"""

import enum
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import BackoffKind
from pytikv.errors import (
    ConnectionFailed,
    InvalidArgument,
    Overloaded,
    RegionUnavailable,
    ServerError,
    TikvError,
    UnsupportedByServer,
)
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.wire.errors import RpcError


class Action(enum.Enum):
    """What the request sender does."""

    NEW_LEADER = "new_leader"  # ask the leader that the error names, or the other peers
    RETRY = "retry"  # ask the same peer again after the wait
    POSTPONED = "postponed"  # like RETRY, without a limit: no other peer could do better
    NEXT_REPLICA = "next_replica"  # ask another peer
    BUSY = "busy"  # ask another replica if possible, else wait for this replica
    AT_LEADER = "at_leader"  # this replica cannot serve the read: ask the leader
    AT_LEADER_OR_FAIL = "at_leader_or_fail"  # like AT_LEADER, but end the call if this is the leader
    RELOCATE = "relocate"  # drop the region and look it up again
    NEW_REGIONS = "new_regions"  # insert the regions from the error, then locate the keys again
    NEW_STORE = "new_store"  # ask PD for the store again, close its connections, drop the region
    NEW_BUCKETS = "new_buckets"  # the region's buckets changed: locate the keys again
    FAIL = "fail"  # end the call


class Rule(NamedTuple):
    """A row of the table. `wait`: the wait before the next attempt; `error`: the exception if the call ends.

    `may_have_applied`: the write may still be applied, as after a lost response.
    """

    action: Action
    wait: BackoffKind | None = None
    error: type[TikvError] = ServerError
    may_have_applied: bool = False


TABLE: Final[Mapping[str, Rule]] = {
    "undetermined_result": Rule(Action.RETRY, backoff.TIKV_RPC, may_have_applied=True),
    # It comes with `server_is_busy`, for the clients that do not know it.
    "incompatible_request": Rule(Action.FAIL, error=UnsupportedByServer),
    "not_leader": Rule(Action.NEW_LEADER, backoff.REGION_SCHEDULING),
    "disk_full": Rule(Action.RETRY, backoff.DISK_FULL, Overloaded),
    "RecoveryInProgress": Rule(Action.RELOCATE, backoff.RECOVERY_IN_PROGRESS),
    "is_witness": Rule(Action.RELOCATE, backoff.IS_WITNESS),
    "FlashbackInProgress": Rule(Action.AT_LEADER_OR_FAIL, error=RegionUnavailable),
    "FlashbackNotPrepared": Rule(Action.FAIL, error=RegionUnavailable),
    "region_not_found": Rule(Action.RELOCATE, backoff.REGION_MISS, may_have_applied=True),
    "key_not_in_region": Rule(Action.RELOCATE, backoff.REGION_MISS),
    "epoch_not_match": Rule(Action.NEW_REGIONS, backoff.REGION_MISS),
    "bucket_version_not_match": Rule(Action.NEW_BUCKETS, backoff.REGION_MISS),
    "server_is_busy": Rule(Action.BUSY, backoff.SERVER_BUSY, Overloaded),
    "stale_command": Rule(Action.RETRY, backoff.STALE_COMMAND, may_have_applied=True),
    "store_not_match": Rule(Action.NEW_STORE, backoff.REGION_MISS),
    "raft_entry_too_large": Rule(Action.FAIL, error=InvalidArgument),
    "max_timestamp_not_synced": Rule(Action.RETRY, backoff.MAX_TS_NOT_SYNCED),
    "region_not_initialized": Rule(Action.RETRY, backoff.REGION_NOT_INITIALIZED),
    "read_index_not_ready": Rule(Action.RETRY, backoff.REGION_SCHEDULING),
    "proposal_in_merging_mode": Rule(Action.RETRY, backoff.REGION_SCHEDULING),
    "data_is_not_ready": Rule(Action.AT_LEADER),
    "mismatch_peer_id": Rule(Action.RELOCATE, backoff.REGION_MISS),
}
"""One row for each kind, ordered by precedence, for errors that contain several."""

_NO_TIMESTAMP: Final = Rule(Action.POSTPONED, backoff.PD_RPC)
_DEADLINE_IN_STORE = "deadline is exceeded"
_DEADLINE: Final = Rule(Action.NEXT_REPLICA, backoff.SERVER_BUSY, Overloaded)
_MAX_TS: Final = Rule(Action.FAIL, error=ServerError)
_UNKNOWN: Final = Rule(Action.NEXT_REPLICA, backoff.REGION_MISS)
# TiKV elects a leader after 10 s of silence by default, so this leaves a wide margin.
_BEFORE_ELECTION_S: Final = 2.0
# The first text is from the read that begins each atomic write, and each raw write of API v2. The second is for a
# command that the peer never took from its queue. Running commands get "region 7 not found".
_NEVER_PROPOSED: Final = re.compile(r"region \d+ is missing|region is not found")


class Verdict(NamedTuple):
    """A classified region error. `kind`: its name in errorpb, or `message` for a plain text."""

    kind: str
    rule: Rule
    text: str
    at_least_s: float = 0.0

    @property
    def action(self) -> Action:
        """What to do."""
        return self.rule.action


NO_TIMESTAMP: Final = Verdict("no_timestamp", _NO_TIMESTAMP, "the store got no timestamp for the write from PD")
"""The response of a store in API v2 to raw writes while PD is down. It is a text, not a region error."""
NO_SNAPSHOT: Final = Verdict("deadline", _DEADLINE, "the store gave up: it got no snapshot in time")
"""The response of a store whose Raft group is stuck. It is a text too."""


def classify(error: errorpb.Error) -> Verdict:
    """Return the verdict for a region error. Never raises."""
    for kind, rule in TABLE.items():
        if error.HasField(kind):
            return _known(kind, rule, error)
    message = error.message
    if _DEADLINE_IN_STORE in message.lower():
        return Verdict("deadline", _DEADLINE, "the store gave up: deadline is exceeded")
    if "invalid max_ts update" in message:
        return Verdict("invalid_max_ts", _MAX_TS, message)
    return Verdict("message", _UNKNOWN, message or "a region error of an unknown kind")


def may_have_applied(failure: RpcError | ConnectionFailed | errorpb.Error | None) -> bool:
    """Return False if the failure of an attempt is enough to prove that it has written nothing."""
    if isinstance(failure, errorpb.Error):
        return classify(failure).rule.may_have_applied
    return isinstance(failure, RpcError) and not failure.not_processed


def is_refusal(error: errorpb.Error, took_s: float, *, is_forwarded: bool, is_merged: bool = False) -> bool:
    """Return whether an error of a kind with `may_have_applied` still proves that its attempt has written nothing.

    `took_s`: the time from sending that attempt to its response. `is_merged`: see `RegionLoader.was_merged`.
    """
    if is_forwarded or took_s > _BEFORE_ELECTION_S or error.HasField("undetermined_result"):
        return False
    if error.HasField("region_not_found"):
        return is_merged or _NEVER_PROPOSED.fullmatch(error.message) is not None
    return error.HasField("stale_command")


def _known(kind: str, rule: Rule, error: errorpb.Error) -> Verdict:
    if kind == "server_is_busy":
        busy = error.server_is_busy
        if _DEADLINE_IN_STORE in busy.reason.lower():
            return Verdict("deadline", _DEADLINE, "the store gave up: deadline is exceeded")
        wait_s = max(busy.backoff_ms, busy.estimated_wait_ms) / 1000
        return Verdict(kind, rule, f"server is busy: {busy.reason}" if busy.reason else "server is busy", wait_s)
    return Verdict(kind, rule, _text(kind, error))


def _text(kind: str, error: errorpb.Error) -> str:
    """Describe the error. The store's own message is not used, because it may contain keys."""
    if kind == "raft_entry_too_large":
        size_bytes = error.raft_entry_too_large.entry_size
        limit = "raftstore.raft-entry-max-size (default 8 MiB)"
        return f"a write of {size_bytes} bytes exceeds the store's limit {limit}"
    if kind == "incompatible_request":
        oldest = error.incompatible_request.min_compatible_txn_protocol_version
        return f"the store needs version {oldest} of the transaction protocol, which this client lacks: upgrade pytikv"
    if kind == "store_not_match":
        found = error.store_not_match
        return f"store {found.actual_store_id} answered for store {found.request_store_id}"
    if kind == "disk_full":
        advice = (
            "to delete data from an almost full disk, set the option disk_full=almost_full; a completely full store "
            "accepts no write until you free space there, for example by deleting its space_placeholder_file"
        )
        return f"disk full on stores {list(error.disk_full.store_id)} ({advice})"
    return kind.replace("_", " ").lower() if kind.islower() else f"region error {kind}"
