"""Lets the one-line writes of concurrent tasks commit with one 1PC request (decision 0025).

A *group* is the commits for one region that arrive in the same turn of the event loop, with equal request contexts and
disjoint keys. Each *member* has passed its own checks and conditions before it joins. The group is one transaction
under the oldest id, so its prewrite finds every conflict that a member's own prewrite would find.

A group never waits for a connection, in a queue or for a lock. It sends its prewrite only once:

    committed                 all members are committed
    refused, or not sent      nothing is left in the store, so each member goes on alone, and gets its own error
    lost, or fallen to 2PC    the group is ended at its primary key; if that rolls it back, each call retries

In the last case no member may go on under its id. The lost request could still arrive, and apply its write twice. Nor
is the request repeated, because a member may have returned meanwhile, and its caller may have found the write missing.

A task of its own runs the group until the latest deadline, so a member that leaves does not affect the others.
"""

import contextlib
import dataclasses
import math
from collections.abc import Hashable, Sequence
from typing import Any, Final

from pytikv.calls.current import forget_ambient, on_behalf
from pytikv.calls.outcome import uncounted
from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.regions.errors import may_have_applied
from pytikv.client.requests.call import FailedAttempt, response_in
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.writes.committer import Committer, undetermined
from pytikv.client.txn.writes.plan import (
    CommitParams,
    CommitPlan,
    Mutation,
    joined_params,
    mutation_key,
    prewrite_request,
)
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    DeadlineExceeded,
    Outcome,
    TikvError,
    TransactionAborted,
)
from pytikv.observe.telemetry import SharedRecord, current_record, share_record
from pytikv.rt.interface import Future, wake
from pytikv.rt.timers import LazyTimer
from pytikv.rt.tracebacks import bare_copy
from pytikv.types import Timestamp
from pytikv.wire.errors import Status

MAX_MEMBERS: Final = 32
"""Limits how many calls one refused or lost request can delay."""
_PAUSE_FACTOR: Final = 8
"""After a refusal, so many commits go alone for each member. So at most one call in nine loses a round trip."""
_ROLLED_BACK: Final = "the request that this write shared with others was rolled back: retry the write"


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Member:
    """A prepared commit of one request, which must end at the time `end`."""

    params: CommitParams
    plan: CommitPlan
    end: float
    group: Group | None = None
    """Set while the group's request may apply the member's writes, and after it has."""
    has_timed_out: bool = False


class Group:
    """The members of one request. `params`, `outcome` and `commit_ts` are valid once a member refers to the group."""

    params: CommitParams
    outcome = Outcome.UNDETERMINED
    commit_ts: Timestamp | None = None
    _record: SharedRecord | None = None
    _sent_at: float | None = None
    """Set while the prewrite has no result."""
    _cause: TikvError | None = None
    """Why the outcome is unknown."""

    def __init__(self, commits: SharedCommits, backend: TxnBackend, options: TxnOptions, region: Any) -> None:
        self._commits = commits
        self._backend = backend
        self._options = options
        self._region = region
        self.waiting: dict[Member, Future[None]] = {}
        self.keys: set[bytes] = set()
        self.size = 0

    def has_room(self, member: Member) -> bool:
        """Return True if the group would still fit into one request with `member`."""
        return len(self.waiting) < MAX_MEMBERS and self.size + member.plan.size < self._backend.prewrite_bytes

    def start(self) -> None:
        """Run the group in a task. It keeps the context of the calling member, but not its deadline."""
        timer = LazyTimer(self._backend.rt, self._expire)
        timer.want(min([member.end for member in self.waiting]))
        commit = on_behalf(self._commit)

        async def run() -> None:
            forget_ambient()
            self._record = share_record()
            try:
                await uncounted(commit())
            finally:
                timer.close()
                self.release()

        self._backend.rt.spawn(run(), name="shared commit")

    def release(self) -> None:
        """End the waits of all members."""
        for turn in self.waiting.values():
            wake(turn)

    def report(self, member: Member) -> None:
        """Add the group's steps to the record of a member that leaves."""
        record = current_record()
        if record is None or self._record is None:
            return
        for step in self._record.steps:
            record.step(*step)
        if self._sent_at is not None:
            status = Status.name_of(Status.DEADLINE_EXCEEDED) if member.has_timed_out else "cancelled"
            store = self._region.leader.store.address
            record.step("rpc", KV_PREWRITE.name, self._sent_at, self._backend.rt.now(), status, store)

    def error_for(self, member: Member) -> TikvError:
        """Return the error for a member whose wait has ended, if the group is not known to be committed."""
        if self.outcome is Outcome.NOT_APPLIED:
            return TransactionAborted(_ROLLED_BACK)
        cause: TikvError
        if self._cause is not None:
            cause = bare_copy(self._cause)
        elif member.has_timed_out:
            cause = DeadlineExceeded("the call timed out", outcome=Outcome.UNDETERMINED)
        else:
            cause = ClientClosed("the client was closed", outcome=Outcome.UNDETERMINED)
        error = undetermined(self.params.start_ts, cause, self.params.primary)
        error.__cause__ = cause
        return error

    def _expire(self, now: float) -> float | None:
        for member, turn in self.waiting.items():
            if member.end <= now:
                member.has_timed_out = True
                wake(turn)
        return min([member.end for member in self.waiting if member.end > now], default=None)

    async def _commit(self) -> None:
        backend, fast = self._backend, self._backend.fast_writes
        assert fast is not None
        now = backend.rt.now()
        members = [member for member, turn in self.waiting.items() if member.end > now and not turn.done()]
        # A member whose time ran out during a wait could not be told that nothing was sent.
        if len(members) < 2 or not fast.can_send_at_once(self._region):
            return
        mutations = sorted([mutation for member in members for mutation in member.plan.mutations], key=mutation_key)
        self.params = joined_params([member.params for member in members])
        request = prewrite_request(self.params, mutations, len(mutations))
        end = max([member.end for member in members])
        for member in members:
            member.group = self

        self._sent_at = now
        try:
            attempt = await fast.prewrite_once(self._region, request, self._options.write_context(), end)
            if isinstance(attempt, Timestamp):
                self.outcome, self.commit_ts = Outcome.APPLIED, attempt
                return
            is_refused = attempt is None or self._is_refused(attempt, len(members))
        except TikvError as error:
            attempt, is_refused = None, error.outcome is Outcome.NOT_APPLIED
        finally:
            self._sent_at = None
        if is_refused:
            for member in members:
                member.group = None
        else:
            await self._end_at_primary(mutations, attempt, end)

    def _is_refused(self, attempt: FailedAttempt, member_count: int) -> bool:
        """Return True if the request has left nothing in the store, and never will."""
        _, result = attempt.asked
        if not isinstance(result, bytes):
            return not may_have_applied(result)
        response = KV_PREWRITE.read(result)
        if response.HasField("region_error"):
            return not may_have_applied(response.region_error)
        if not response.errors:
            # The store has written locks for 2PC.
            return False
        self._commits.pause(_PAUSE_FACTOR * member_count)
        return True

    async def _end_at_primary(self, mutations: Sequence[Mutation], attempt: FailedAttempt | None, end: float) -> None:
        """Make the group's outcome final, and remove any locks."""
        backend, params = self._backend, self.params
        committer = Committer(backend, self._options, params, CommitPlan(mutations), backend.rt.now(), is_in_doubt=True)
        call = backend.call(end)
        call.ends_commit = True
        # The sender must learn of a lost attempt, to look for another leader or to give a slow store more time.
        if attempt is not None and response_in(KV_PREWRITE, attempt.asked[1]) is None:
            call.handed_over = attempt
        try:
            await LockResolver.of(backend).end_at_primary(params.primary, params.start_ts, call)
        except TikvError as error:
            self._cause = bare_copy(error)
        # The resolver has kept the status for the committer. If there is none, the committer asks in the background.
        with contextlib.suppress(CommitUndetermined):
            await committer.end_after(TransactionAborted(_ROLLED_BACK), call if self._cause is None else None)
        self.outcome, self.commit_ts = committer.outcome, committer.commit_ts


class SharedCommits:
    """The groups of one asyncio client that still accept members."""

    def __init__(self) -> None:
        self._open: dict[Hashable, Group] = {}
        self._pause: float = 0
        """How many of the next commits go alone."""

    @classmethod
    def of(cls, backend: TxnBackend) -> SharedCommits:
        """Return the instance that all views of this connection share."""
        return backend.shared.get(cls) or shared_service(backend, cls, lambda _: cls())

    def pause(self, count: float) -> None:
        """Let at least the next `count` commits go alone."""
        self._pause = max(self._pause, count)

    def close(self) -> None:
        """Let all further commits go alone.

        The client's close could cancel a new group's task before it has run. The members would then wait until their
        deadlines.
        """
        self.pause(math.inf)

    async def commit(
        self, backend: TxnBackend, options: TxnOptions, region: Any, key: Hashable, member: Member
    ) -> None:
        """Commit `member` with the others that have the same `key`. Raises TransactionAborted, CommitUndetermined.

        The outcome is in `member.group`, even after an exception. If `member.group` is None, no shared request has
        applied the member's writes or ever will, and the caller may commit them alone.
        """
        if self._pause:
            self._pause -= 1
            return
        group = self._open.get(key)
        keys = list(map(mutation_key, member.plan.mutations))
        if group is not None and not group.keys.isdisjoint(keys):
            return
        is_first = group is None or not group.has_room(member)
        if group is None or is_first:
            group = self._open[key] = Group(self, backend, options, region)
        group.keys.update(keys)
        group.size += member.plan.size
        turn = group.waiting[member] = backend.rt.create_future()
        try:
            if not is_first or await self._gather(backend, key, group):
                await turn
        finally:
            del group.waiting[member]
            group.report(member)
        if member.group is not None and group.outcome is not Outcome.APPLIED:
            raise group.error_for(member)

    async def _gather(self, backend: TxnBackend, key: Hashable, group: Group) -> bool:
        """Let the tasks that are ready join a new group, and start it. Return False if none has joined."""
        try:
            await backend.rt.sleep(0)
        except BaseException:
            group.release()
            raise
        finally:
            if self._open.get(key) is group:
                del self._open[key]
        if len(group.waiting) == 1:
            return False
        group.start()
        return True
