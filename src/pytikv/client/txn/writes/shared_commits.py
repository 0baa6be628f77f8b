"""Lets the one-line writes of concurrent tasks commit with one 1PC request (decision 0025).

A *group* is the commits for one region that arrive in the same turn of the event loop, with equal request contexts and
disjoint keys. Each *member* has passed its own checks and conditions before it joins. The group is one transaction
under the oldest id, so its prewrite finds every conflict that a member's own prewrite would find.

A group makes a single attempt, and never waits for a lock:

    committed                  all members are committed
    refused, or not sent       nothing is left in the store, so each member goes on alone, and gets its own error
    lost, or fallen to 2PC     the group is ended at its primary key; if that rolls it back, each call retries

In the last case no member may go on under its id. The lost request could still arrive, and apply its write twice.

A task of its own runs the group until the latest deadline, so a member that leaves does not affect the others.
"""

import dataclasses
from collections.abc import Hashable
from typing import Any, Final

from pytikv.calls.current import forget_ambient, on_behalf
from pytikv.calls.outcome import uncounted
from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.requests.failures import may_have_applied
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.writes.committer import Committer, undetermined
from pytikv.client.txn.writes.plan import CommitParams, CommitPlan, joined_params, mutation_key, prewrite_request
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    DeadlineExceeded,
    Outcome,
    TikvError,
    TransactionAborted,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Future, wake
from pytikv.rt.timers import LazyTimer
from pytikv.rt.tracebacks import bare_copy
from pytikv.types import Timestamp

MAX_MEMBERS: Final = 32
"""With more calls there are several groups, so that the store works on one while the client prepares the next."""
_ROLLED_BACK: Final = "the request that this write shared with others was rolled back: retry the write"


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Member:
    """A prepared commit of one request, which must end at the time `end`."""

    params: CommitParams
    plan: CommitPlan
    end: float
    group: Group | None = None
    """Set while the group's request may apply the member's writes, and after it has."""


class Group:
    """The members of one request. `params`, `outcome` and `commit_ts` are valid once a member refers to the group."""

    params: CommitParams
    outcome = Outcome.UNDETERMINED
    commit_ts: Timestamp | None = None
    _cause: TikvError | None = None
    """Why the outcome is unknown."""

    def __init__(self, backend: TxnBackend, options: TxnOptions, region: Any) -> None:
        self._backend = backend
        self._options = options
        self._region = region
        self.waiting: dict[Member, Future[None]] = {}
        self.keys: set[bytes] = set()
        self.size = 0

    def start(self) -> None:
        """Run the group in a task. It keeps the context and the record of the calling member, but not its deadline."""
        timer = LazyTimer(self._backend.rt, self._expire)
        timer.want(min([member.end for member in self.waiting]))
        commit = on_behalf(self._commit)

        async def run() -> None:
            forget_ambient()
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

    def error_for(self, member: Member) -> TikvError:
        """Return the error for a member whose wait has ended, if the group is not known to be committed."""
        if self.outcome is Outcome.NOT_APPLIED:
            return TransactionAborted(_ROLLED_BACK)
        cause: TikvError
        if self._cause is not None:
            cause = bare_copy(self._cause)
        elif self._backend.rt.now() >= member.end:
            cause = DeadlineExceeded("the call timed out", outcome=Outcome.UNDETERMINED)
        else:
            cause = ClientClosed("the client was closed", outcome=Outcome.UNDETERMINED)
        error = undetermined(self.params.start_ts, cause, self.params.primary)
        error.__cause__ = cause
        return error

    def _expire(self, now: float) -> float | None:
        for member, turn in self.waiting.items():
            if member.end <= now:
                wake(turn)
        return min([member.end for member in self.waiting if member.end > now], default=None)

    async def _commit(self) -> None:
        now = self._backend.rt.now()
        members = [member for member, turn in self.waiting.items() if member.end > now and not turn.done()]
        if len(members) < 2:
            return
        mutations = sorted([mutation for member in members for mutation in member.plan.mutations], key=mutation_key)
        self.params = joined_params([member.params for member in members])
        request = prewrite_request(self.params, mutations, len(mutations))
        end = max([member.end for member in members])
        for member in members:
            member.group = self

        try:
            is_in_doubt = await self._send(request, end)
        except TikvError as error:
            is_in_doubt = error.outcome is not Outcome.NOT_APPLIED
        if is_in_doubt:
            await self._end_at_primary(CommitPlan(mutations), end)
        elif self.commit_ts is None:
            for member in members:
                member.group = None

    async def _send(self, request: kvrpcpb.PrewriteRequest, end: float) -> bool:
        """Make the attempt. Return True if it has neither committed the group nor certainly been refused."""
        fast = self._backend.fast_writes
        assert fast is not None
        attempt = await fast.prewrite_once(self._region, request, self._options.write_context(), end)
        if attempt is None:
            return False
        if isinstance(attempt, Timestamp):
            self.outcome, self.commit_ts = Outcome.APPLIED, attempt
            return False
        _, result = attempt.asked
        if not isinstance(result, bytes):
            if is_lost := may_have_applied(result):
                # The next requests first check whether the store is alive.
                attempt.region.leader.store.doubt()
            return is_lost
        response = KV_PREWRITE.read(result)
        if response.HasField("region_error"):
            return may_have_applied(response.region_error)
        # A response without errors and without a commit timestamp means that the store has written locks for 2PC.
        return not response.errors

    async def _end_at_primary(self, plan: CommitPlan, end: float) -> None:
        backend = self._backend
        committer = Committer(backend, self._options, self.params, plan, backend.rt.now(), is_in_doubt=True)
        try:
            await committer.end_after(TransactionAborted(_ROLLED_BACK), backend.call(end))
        except CommitUndetermined:
            self._cause = committer.lookup_error
        finally:
            self.outcome, self.commit_ts = committer.outcome, committer.commit_ts


class SharedCommits:
    """The groups of one asyncio client that still accept members."""

    def __init__(self) -> None:
        self._open: dict[Hashable, Group] = {}

    async def commit(
        self, backend: TxnBackend, options: TxnOptions, region: Any, key: Hashable, member: Member
    ) -> None:
        """Commit `member` with the others that have the same `key`. Raises TransactionAborted, CommitUndetermined.

        However this call ends, `member.group` then has the outcome. If it is None, the member may commit alone.
        """
        group = self._open.get(key)
        keys = list(map(mutation_key, member.plan.mutations))
        if group is not None and not group.keys.isdisjoint(keys):
            return
        is_first = group is None or len(group.waiting) == MAX_MEMBERS or group.size >= backend.prewrite_bytes
        if group is None or is_first:
            group = self._open[key] = Group(backend, options, region)
        group.keys.update(keys)
        group.size += member.plan.size
        turn = group.waiting[member] = backend.rt.create_future()
        try:
            if not is_first or await self._gather(backend, key, group):
                await turn
        finally:
            del group.waiting[member]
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
