"""Decisions about locks, from the lock and from what the store says about its transaction. No I/O.

*Status* of a transaction, from a response to CheckTxnStatus:

    commit_version > 0                                          COMMITTED    final
    lock_ttl = 0; no action, rolled back, or expired            ROLLED_BACK  final
    lock_ttl = 0; pessimistic lock expired or does not exist    LOCK_GONE    the transaction may continue
    lock_ttl > 0; min_commit_ts pushed                          PUSHED       it will commit after the reader
    lock_ttl > 0                                                ALIVE

Only final statuses may be cached. A reader ignores a lock whose transaction is PUSHED, was rolled back or committed
after the reader's timestamp (IGNORE). The reader gets the new value if the transaction committed before (ACCESS).
Otherwise the reader waits. Writers wait for every transaction that is alive.

*Expiry* uses only PD's time. A lock lives up to and including the millisecond `start + ttl`. A commit that has promised
a quick heartbeat expires sooner.

*Async commit*: if the primary says so, the transaction is committed as soon as all its keys are locked.
`SecondaryCheck` collects the responses about the secondaries. If a lock is missing, the store's response decides:
committed at the returned timestamp, or rolled back if there is none. If all locks exist, the transaction is committed
at the largest min_commit_ts. A lock without the async commit flag shows that the transaction changed to 2PC
(`FellBack`).

Source of the rules: client-go txnkv/txnlock/lock_resolver.go; TiKV src/storage/txn/actions/check_txn_status.rs.
"""

import dataclasses
import enum
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.errors import ServerError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import MAX_TIMESTAMP, Timestamp

LITE_BELOW_KEYS: Final = 512
"""Transactions with fewer keys in a region are resolved key by key; for others the store scans the region."""
_PESSIMISTIC: Final = frozenset({kvrpcpb.PessimisticLock, kvrpcpb.SharedPessimisticLock})
_ROLLED_BACK: Final = frozenset({kvrpcpb.NoAction, kvrpcpb.LockNotExistRollback, kvrpcpb.TTLExpireRollback})

_FIRST_LOOK_S: Final = 0.001
_MOST_DOUBLINGS: Final = 12
_RESERVE_S: Final = 0.05
_LONGEST_LOOK_S: Final = 1.0


class TxnState(enum.Enum):
    """State of a transaction, as its primary key shows it."""

    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"
    LOCK_GONE = "lock gone"
    PUSHED = "pushed"
    ALIVE = "alive"


class TxnStatus(NamedTuple):
    """The status of a transaction. `primary` is the lock on its primary key, if there is one."""

    state: TxnState
    commit_ts: int = 0
    ttl_ms: int = 0
    primary: kvrpcpb.LockInfo | None = None
    is_fresh: bool = False
    """Whether the store has just checked the primary key. If the transaction has ended, its lock there is gone."""

    @property
    def is_final(self) -> bool:
        """Whether the status can no longer change."""
        return self.state is TxnState.COMMITTED or self.state is TxnState.ROLLED_BACK

    @property
    def is_alive(self) -> bool:
        """Whether the transaction is still running, as far as its primary key shows."""
        return self.state is TxnState.ALIVE or self.state is TxnState.PUSHED

    @property
    def is_async_commit(self) -> bool:
        """Whether the transaction may be committed although its primary key is locked."""
        return self.is_alive and self.primary is not None and self.primary.use_async_commit

    @classmethod
    def final(cls, commit_ts: int) -> TxnStatus:
        """Return the status of a transaction that committed at `commit_ts`, or was rolled back (0)."""
        return cls(TxnState.COMMITTED, commit_ts) if commit_ts else cls(TxnState.ROLLED_BACK)


def status_of(answer: kvrpcpb.CheckTxnStatusResponse) -> TxnStatus:
    """Return the status from a response without an error."""
    primary = answer.lock_info if answer.HasField("lock_info") else None
    if answer.commit_version:
        return TxnStatus(TxnState.COMMITTED, answer.commit_version, is_fresh=True)
    if answer.lock_ttl:
        state = TxnState.PUSHED if answer.action == kvrpcpb.MinCommitTSPushed else TxnState.ALIVE
        return TxnStatus(state, ttl_ms=answer.lock_ttl, primary=primary, is_fresh=True)
    return TxnStatus(TxnState.ROLLED_BACK if answer.action in _ROLLED_BACK else TxnState.LOCK_GONE, is_fresh=True)


class ReadVerdict(enum.Enum):
    """What a reader does with a lock."""

    IGNORE = "ignore"
    ACCESS = "access"
    WAIT = "wait"


def read_verdict(status: TxnStatus, read_ts: int) -> ReadVerdict:
    """Return what a reader at `read_ts` does with a lock whose transaction has `status`."""
    if status.state is TxnState.COMMITTED:
        return ReadVerdict.ACCESS if status.commit_ts <= read_ts else ReadVerdict.IGNORE
    if status.state is TxnState.ROLLED_BACK or status.state is TxnState.PUSHED:
        return ReadVerdict.IGNORE
    return ReadVerdict.WAIT


def longest_pause_s(lock: kvrpcpb.LockInfo, left_s: float, pauses: int) -> float:
    """Return the longest sleep at a lock that expires in `left_s`, for a call that has slept `pauses` times."""
    # A prewritten lock without `min_commit_ts` usually belongs to a serializable commit that is checking its reads.
    # That ends within a few round trips.
    if lock.min_commit_ts or lock.lock_type in _PESSIMISTIC:
        return left_s
    return min(left_s, _FIRST_LOOK_S * (1 << min(pauses, _MOST_DOUBLINGS)))


def has_time_to_look_again(slept_s: float, left_s: float, look_s: float) -> bool:
    """Return True if there is time to resend a prewrite after sleeping for half of the remaining `left_s`.

    A prewrite that the deadline interrupts has an unknown outcome, whereas giving up at the lock is a definite failure.
    `look_s` is the duration of the last status request, which is one or two round trips unless a response was late.
    """
    return left_s / 2 >= max(1.5 * min(look_s, _LONGEST_LOOK_S), min(_RESERVE_S, (slept_s + left_s) / 8))


def expires_in_ms(start_ts: int, ttl_ms: int, now_ts: int) -> int:
    """Return the milliseconds until a lock expires, or 0 if it has expired."""
    return max(0, Timestamp(start_ts).physical_ms + ttl_ms + 1 - Timestamp(now_ts).physical_ms)


@dataclasses.dataclass(slots=True)
class LockGroup:
    """Locks of one transaction with the same primary key, by wire key."""

    start_ts: int
    primary: bytes
    is_pessimistic: bool
    locks: dict[bytes, kvrpcpb.LockInfo] = dataclasses.field(default_factory=dict)

    @property
    def first(self) -> kvrpcpb.LockInfo:
        """Any one of the locks."""
        return next(iter(self.locks.values()))

    @property
    def is_large(self) -> bool:
        """Whether the locks are resolved by region, not by key."""
        return any(without_mark(lock.txn_size) >= LITE_BELOW_KEYS for lock in self.locks.values())

    @property
    def is_small(self) -> bool:
        """Whether the locks are resolved by key, or together with those of other transactions."""
        return not self.is_pessimistic and not self.is_large

    @property
    def has_quick_beat(self) -> bool:
        """Whether the transaction expires before its TTL, which the stores do not know."""
        return has_mark(self.first.txn_size)

    def ttl_ms(self, status: TxnStatus) -> int:
        """Return the effective TTL of a running transaction, which is shorter if it has a quick heartbeat."""
        if not self.has_quick_beat:
            return status.ttl_ms
        # The primary key may not be prewritten yet, and then shows no sign of the commit.
        return shortened_ttl_ms(max(status.ttl_ms, self.first.lock_ttl))

    def needs_any(self, status: TxnStatus, is_held: Callable[[bytes], bool]) -> bool:
        """Return True if the locks belong to an optimistic commit that also writes a key that `is_held`."""
        if self.is_pessimistic or self.first.lock_for_update_ts:
            return False
        secondaries = () if status.primary is None else status.primary.secondaries
        return any(map(is_held, (self.primary, *secondaries)))

    def left(self, status: TxnStatus) -> list[bytes]:
        """Return the keys that are still locked after the transaction has ended with `status`.

        Only a fresh status shows that the lock on the primary key is gone.
        """
        return [key for key in self.locks if key != self.primary or not status.is_fresh]

    def by_for_update_ts(self, status: TxnStatus) -> dict[int, list[bytes]]:
        """Group the keys that are still locked by the for_update_ts of their pessimistic locks."""
        found: dict[int, list[bytes]] = {}
        for key in self.left(status):
            found.setdefault(self.locks[key].lock_for_update_ts or MAX_TIMESTAMP, []).append(key)
        return found


def group_locks(locks: Iterable[kvrpcpb.LockInfo]) -> list[LockGroup]:
    """Group locks by transaction, primary key and kind. A shared lock counts once for each holder."""
    groups: dict[tuple[int, bytes, bool], LockGroup] = {}
    for wrapper in locks:
        for lock in wrapper.shared_lock_infos or (wrapper,):
            start_ts, primary, is_pessimistic = lock.lock_version, lock.primary_lock, lock.lock_type in _PESSIMISTIC
            group = groups.get((start_ts, primary, is_pessimistic))
            if group is None:
                group = groups[start_ts, primary, is_pessimistic] = LockGroup(start_ts, primary, is_pessimistic)
            group.locks[lock.key or wrapper.key] = lock
    return list(groups.values())


class FellBack(Exception):
    """A secondary key is locked without async commit: the transaction changed to 2PC. Internal."""


class SecondaryCheck:
    """Collects the stores' responses about the secondaries of one async commit, to decide its outcome."""

    def __init__(self, start_ts: int, min_commit_ts: int) -> None:
        self._start_ts = start_ts
        self._is_missing = False
        self.commit_ts = min_commit_ts
        """After all responses: the transaction's commit timestamp, or 0 if it was rolled back."""
        self.keys: list[bytes] = []
        """The secondaries that are locked."""

    def take(self, locks: Sequence[kvrpcpb.LockInfo], asked: int, commit_ts: int) -> None:
        """Add a response about `asked` keys. Raises FellBack, and ServerError if stores contradict each other."""
        for lock in locks:
            if lock.lock_version != self._start_ts:
                raise ServerError(
                    f"the store returned a lock of transaction {lock.lock_version} instead of {self._start_ts}"
                )
        if len(locks) < asked:
            self._settle(commit_ts)
            self.keys += [lock.key for lock in locks]
            return
        for lock in locks:
            if not lock.use_async_commit:
                raise FellBack
            if not self._is_missing:
                self.commit_ts = max(self.commit_ts, lock.min_commit_ts)
            self.keys.append(lock.key)

    def _settle(self, commit_ts: int) -> None:
        is_early = commit_ts != 0 and not self._is_missing and commit_ts < self.commit_ts
        if is_early or (self._is_missing and commit_ts != self.commit_ts):
            raise ServerError(
                f"stores returned two commit timestamps for transaction {self._start_ts}: {commit_ts} and "
                f"{self.commit_ts}"
            )
        self._is_missing = True
        self.commit_ts = commit_ts


# --- quick beat -------------------------------------------------------------------------------------------------------
# Locks that expire 3 s after their client's last heartbeat, although their TTL is 20 s.
#
# Readers cannot pass the locks of a check or of an async commit, so they should not wait long for a client that has
# died. But a store never lowers a TTL, and a pessimistic transaction needs a long one while the user's code runs. So
# such a commit promises a heartbeat every `QUICK_PERIOD_S`, and says so in the high bits of its locks' `txn_size`. Each
# heartbeat sets the TTL to `MANAGED_TTL_MS` from then, so the TTL shows when the last one came.
#
# A store only keeps `txn_size`. A client that does not know the mark takes the transaction for a large one, and waits
# for the whole TTL. Ending a transaction early is always safe, because its primary key decides.

BASE_TTL_MS: Final = 3000
MANAGED_TTL_MS: Final = 20_000
QUICK_PERIOD_S: Final = 1.0
_SIZE_BITS: Final = 48
_LARGEST_SIZE: Final = (1 << _SIZE_BITS) - 1
_MARK: Final = int.from_bytes(b"qb")


def with_mark(txn_size: int) -> int:
    """Return `txn_size` with the mark that promises a quick heartbeat."""
    return _MARK << _SIZE_BITS | min(txn_size, _LARGEST_SIZE)


def has_mark(txn_size: int) -> bool:
    """Return whether a lock with this `txn_size` belongs to a commit with a quick heartbeat."""
    return txn_size >> _SIZE_BITS == _MARK


def without_mark(txn_size: int) -> int:
    """Return the number of keys in a lock's `txn_size`."""
    return txn_size & _LARGEST_SIZE if has_mark(txn_size) else txn_size


def shortened_ttl_ms(ttl_ms: int) -> int:
    """Return the effective TTL of a lock with a quick heartbeat, given its stored `ttl_ms`."""
    return ttl_ms - MANAGED_TTL_MS + BASE_TTL_MS
