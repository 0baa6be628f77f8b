"""The waiting calls of one key, and the group that they are forming. No I/O and no clock. Thread-safe.

    waiting -> running -> in the group -> committed
       ^                      |
       `--- the group fails --'---> alone

The functions of a group build on each other's writes, so a group commits whole or not at all. After a failure that one
call may have caused, its calls are retried in two halves, and so on until that call runs alone.

The oldest calls go first. But while calls are timing out, the newest go first, because each old call that gives up
would dissolve its group.
"""

import dataclasses
import enum
import math
from collections import OrderedDict, deque
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from pytikv.calls.context import NOBODY, CallContext
from pytikv.client.txn.for_tables.lending import Lender, SharedTransaction
from pytikv.errors import Outcome, Overloaded
from pytikv.observe.redaction import Quoting
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

MAX_WAITING: Final = 100_000
_OVERLOAD_S: Final = 1.0
_CONFLICTS_KEPT: Final = 8


class Limits(NamedTuple):
    """A group takes no further call once it has reached one of these."""

    calls: int
    size: int
    seconds: float


class Signal(enum.Enum):
    """What a waiting caller is told to do next, or the outcome of its group's commit."""

    RUN = enum.auto()
    RUN_ALONE = enum.auto()
    COMMITTED = enum.auto()
    UNDETERMINED = enum.auto()


@dataclasses.dataclass(slots=True, eq=False)
class Member:
    """A call in a queue."""

    began: float
    deadline: float
    """The ambient deadline, or infinity."""
    largest_group: int
    context: CallContext = NOBODY
    number: int = 0
    signal: SharedFuture[Signal] = dataclasses.field(default_factory=SharedFuture)
    group: Group | None = None
    loan: SharedTransaction | None = None
    """The shared transaction as it is lent to this call's function, while the function runs."""
    keys: Collection[bytes] = ()
    """The keys that the call has written or locked in its current group."""
    has_failed: bool = False
    """Whether the call's function has raised an error in its current group."""


@dataclasses.dataclass(slots=True, eq=False)
class Group:
    """One attempt to commit several calls."""

    txn: Lender
    candidates: Iterator[Member]
    has_newest_calls: bool
    closes_at: float
    most_calls: int
    members: list[Member] = dataclasses.field(default_factory=list)
    """The calls whose functions have ended."""
    running: Member | None = None
    closed: SharedFuture[None] = dataclasses.field(default_factory=SharedFuture)
    is_committing: bool = False
    is_over: bool = False
    lost_commit: Quoting | None = None


class Queue:
    """The calls of one key. It has at most one group at a time."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.waiting: OrderedDict[Member, None] = OrderedDict()
        self.last_number = 0
        self.commit_s = 0.0
        """How long the last commit took."""
        self.first_call: SharedFuture[None] = SharedFuture()
        """Completes when the call that created this queue, and ran alone, has ended."""
        self.has_committer = False
        self.group_size = limits.calls
        """The current limit on calls per group. It shrinks after conflicts on keys that only one call wrote."""
        self.keys_to_read: Collection[bytes] = ()
        """The keys that a group inserted unread before it failed on a duplicate. The next group reads them first."""
        self._conflicts: deque[bytes | None] = deque(maxlen=_CONFLICTS_KEPT)
        self._overloaded_until = 0.0
        self._mutex = mutex()

    # --- for callers --------------------------------------------------------------------------------------------------

    def join(self, member: Member) -> None:
        """Add a call at the end. Raises Overloaded."""
        with self._mutex:
            if len(self.waiting) >= MAX_WAITING:
                raise Overloaded(f"{MAX_WAITING:,} calls with this key wait for a group commit; nothing was written")
            self.last_number += 1
            member.number = self.last_number
            self.waiting[member] = None

    def finish(self, member: Member, now: float, *, stays: bool) -> None:
        """End `member`'s turn and start the next. Unless it `stays` in the group, the member must then run alone."""
        with self._mutex:
            self._finish(member, now, stays)

    def leave(self, member: Member, now: float) -> Outcome:
        """Remove `member` in any state, and return whether its writes may be applied. May be called again."""
        with self._mutex:
            group = member.group
            if next(iter(self.waiting), None) is member or (group is not None and not group.is_over):
                self._note_abandoned_call(member, now)
            if group is not None and group.running is member:
                self._finish(member, now, stays=False)
            elif group is not None and not group.is_over:
                group.members.remove(member)
                if not group.is_committing and not member.has_failed:
                    self._dissolve(group, largest_group=max(1, len(group.members) // 2))
            self.waiting.pop(member, None)
            group, member.group = member.group, None
            if group is not None and group.is_committing and not member.has_failed:
                return Outcome.UNDETERMINED
            return Outcome.NOT_APPLIED

    # --- for the committer --------------------------------------------------------------------------------------------

    def open(self, txn: Lender, last_number: int, now: float) -> Group:
        """Begin a group in `txn`, and signal its first call to run.

        Calls numbered above `last_number` are excluded. They arrived after `txn` began, so its snapshot may lack
        commits that they have seen.
        """
        with self._mutex:
            candidates, is_overloaded = self._candidates(last_number, now), now < self._overloaded_until
            group = Group(txn, candidates, is_overloaded, now + self.limits.seconds, self.group_size)
            self._start_next(group, now)
        return group

    def begin_commit(self, group: Group) -> bool:
        """Mark `group` as committing, or return False if it is dissolved. Afterwards, leaving undoes no writes."""
        with self._mutex:
            if group.running is not None:
                # A larger group could end with another slow function.
                self._dissolve(group, largest_group=len(group.members))
            group.is_committing = not group.is_over
            return group.is_committing

    def announce(self, group: Group, signal: Signal) -> None:
        """End a group whose commit has succeeded or is undetermined, and send `signal` to its members."""
        with self._mutex:
            group.is_over = True
            self.group_size = min(self.limits.calls, self.group_size + self.group_size // 8 + 1)
            members, group.members = group.members, []
            # A function's error may depend on writes that were never committed, so that call must run again.
            doubtful = [one for one in members if one.has_failed and signal is Signal.UNDETERMINED]
            self._put_back(doubtful, self.limits.calls)
            for member in members:
                if member.group is group:
                    member.signal.set_result(signal)

    def is_new_conflict(self, key: bytes | None) -> bool:
        """Record a conflict on `key`, and return True if no recent conflict had that key.

        A repeated key is a hot row, on which smaller groups would conflict too.
        """
        with self._mutex:
            is_new = key not in self._conflicts
            self._conflicts.append(key)
        return is_new

    def dissolve(self, group: Group, largest_group: int) -> None:
        """Abandon an uncommitted group. Its calls retry in groups of at most `largest_group`, or alone for 0."""
        with self._mutex:
            self._dissolve(group, largest_group)

    def dismiss(self, members: Iterable[Member] | None = None) -> None:
        """Tell `members`, by default all waiting calls, to leave the queue and run alone."""
        with self._mutex:
            for member in [*(self.waiting if members is None else members)]:
                if member in self.waiting:
                    del self.waiting[member]
                    member.signal.set_result(Signal.RUN_ALONE)

    # --- with the mutex -----------------------------------------------------------------------------------------------

    def _finish(self, member: Member, now: float, stays: bool) -> None:
        group = member.group
        assert group is not None
        # Other calls must not make it repeat its inner transactions again and again.
        if member.loan is not None and member.loan.has_inner_writes():
            member.largest_group = 0
        keys = group.txn.take_back(member.loan, keeps_writes=stays and not member.has_failed)
        is_usable, member.keys = keys is not None, keys or ()
        member.signal = SharedFuture()
        group.running = member.loan = None
        if stays and is_usable and not group.is_over:
            group.members.append(member)
        else:
            self._put_back([member], largest_group=0)
        if group.is_over:
            group.txn.discard()
        elif is_usable:
            self._start_next(group, now)
        else:
            self._dissolve(group, len(group.members))

    def _start_next(self, group: Group, now: float) -> None:
        member = next(filter(self.waiting.__contains__, group.candidates), None)
        if member is None or not self._has_room(group, member, now):
            group.closed.set_result(None)
            return
        group.most_calls = min(group.most_calls, member.largest_group)
        group.closes_at = min(group.closes_at, (now + member.deadline) / 2, member.deadline - 2 * self.commit_s)
        # Ctrl-C in this thread must not leave the next call out of the queue and asleep.
        del self.waiting[member]
        group.running, member.group = member, group
        try:
            member.signal.set_result(Signal.RUN)
        except BaseException:
            member.signal.set_result(Signal.RUN)
            raise

    def _has_room(self, group: Group, member: Member, now: float) -> bool:
        if now >= group.closes_at:
            return False
        most_calls = min(group.most_calls, member.largest_group)
        return len(group.members) < most_calls and group.txn.written_bytes < self.limits.size

    def _candidates(self, last_number: int, now: float) -> Iterator[Member]:
        """Choose the calls for the next group. Calls that may lack time to commit are used only if no others wait."""
        needed_s = 2 * self.commit_s
        # In an overloaded queue every call would come at its last moment, and would close its group at once.
        if len(self.waiting) > self.limits.calls:
            needed_s += 2 * self.limits.seconds
        in_time: list[Member] = []
        late: list[Member] = []
        for member in reversed(self.waiting) if now < self._overloaded_until else self.waiting:
            if member.number <= last_number:
                (in_time if _has_time(member, now, needed_s) else late).append(member)
            if len(in_time) == self.group_size:
                break
        return iter(in_time or late)

    def _note_abandoned_call(self, member: Member, now: float) -> None:
        """After a call has given up, serve the newest calls first for a while, as the oldest will give up too."""
        self._overloaded_until = max(self._overloaded_until, now + min(now - member.began, _OVERLOAD_S))

    def _dissolve(self, group: Group, largest_group: int) -> None:
        if group.is_over:
            return
        group.is_over, group.is_committing = True, False
        members, group.members = group.members, []
        self._put_back(members, largest_group)
        if group.running is None:
            group.txn.discard()
        group.closed.set_result(None)

    def _put_back(self, members: list[Member], largest_group: int) -> None:
        for member in reversed(members):
            assert member.group is not None
            is_newest, member.group = member.group.has_newest_calls, None
            member.largest_group = min(member.largest_group, largest_group)
            if member.largest_group:
                self.waiting[member] = None
                self.waiting.move_to_end(member, last=is_newest)
            else:
                member.signal.set_result(Signal.RUN_ALONE)


def _has_time(member: Member, now: float, needed_s: float) -> bool:
    if member.deadline == math.inf:
        return True
    # The estimate may be too high, so a call is never left out during the first half of its time.
    return member.deadline - now > min(needed_s, (member.deadline - member.began) / 2)
