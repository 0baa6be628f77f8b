# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""A lease, or distributed lock: one holder at a time, with an expiry time and a fencing token.

    free --acquire--> held until it expires --renew--> held for longer
    held --release, or expiry--> free

Expiry uses the cluster's time (the start_ts of the transaction that checks it), so the clocks of programs do not
matter. Each acquisition gets a *token* that is larger than all earlier ones, also after a restore.

A stall can use up the time of a lease before its commit returns. So `acquire` and `renew` look at the cluster's time
afterwards, and start over if too little is left.

Call `guard` in every transaction that relies on the lease. Such a transaction cannot commit after the lease has ended,
even if its program was suspended past the expiry: the commit reads the lease's row again when its keys are locked and
it has its timestamp. The row is not locked, so guarded transactions and renewals are not in each other's way. To
protect something outside this store, send the token along and refuse tokens that are smaller than one seen before.

Nothing runs in the background. To keep a lease, renew it in time, for example after two thirds of `ttl_s`.

A lease that is held at a fork stays with the parent. In the child, the object holds nothing and may try to acquire it.
"""

import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, overload

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.blocking.client import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    Reader,
    backend_of,
    conditions_of,
    is_serializable,
    now_ts,
    run_own,
    snapshot_at,
)
from pytikv.client.txn.reads.restores import last_restore
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import decode, encode
from pytikv.errors import ClientClosed, InvalidArgument, TransactionError, WriteConflict
from pytikv.model.patterns.names import name_key
from pytikv.model.patterns.tenure import Claim, LeaseRow, Tenure
from pytikv.model.storage.dispatch import in_client, in_transaction, refuse_client, refuse_snapshot
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.running_task import running_task
from pytikv.types import Timestamp

_MIN_TTL_S: Final = 0.1
_MAX_TTL_S: Final = 86_400.0
_MAX_ROUNDS: Final = 5


class LeaseLost(TransactionError):
    """The lease ended or belongs to another holder. Nothing was written. `token` belongs to the last holder."""

    def __init__(self, message: str = "", *, token: int = 0, key: bytes | None = None) -> None:
        super().__init__(message, key=key)
        self.token = token


def _caller() -> tuple[int, str]:
    """Return the current thread, and the name of the current asyncio task if there is one."""
    task = running_task()
    return threading.get_ident(), "" if task is None else task.get_name()


async def _read(reader: Reader, key: bytes) -> LeaseRow:
    stored = await reader.get(key)
    return LeaseRow() if stored is None else LeaseRow(*decode(stored))


async def _left_ms(backend: TxnBackend, end_ms: int) -> float:
    """Return a lower bound for the milliseconds until `end_ms`, allowing for a delayed response from PD."""
    asked_s = backend.rt.now()
    now = Timestamp(await now_ts(backend))
    delay_ms = (backend.rt.now() - asked_s) * 1000
    return end_ms - now.physical_ms - delay_ms


class _Held:
    """The commit condition that `guard` adds: the lease still has `token`, and has not expired.

    Tokens are never reused, so a token that is held now has been held without a break.
    """

    def __init__(self, name: str, token: int, key: bytes, backend: TxnBackend) -> None:
        self._name = name
        self._token = token
        self._key = key
        self._backend = backend
        self._checked_ts = 0

    def begin_commit(self) -> bool:
        return False

    def holds_until(self) -> int:
        # Not the expiry, because a release or an acquisition can end the lease at any time.
        return self._checked_ts

    async def renew(self, txn_id: int) -> None:
        now = Timestamp(await now_ts(self._backend))
        row = await _read(snapshot_at(self._backend, now), self._key)
        if row.token != self._token:
            raise WriteConflict(f"lease {self._name!r} was acquired again before the commit", key=self._key)
        if now.physical_ms >= row.end_ms:
            raise LeaseLost(f"lease {self._name!r} ended before the commit", token=row.token, key=self._key)
        self._checked_ts = now

    def end_commit(self) -> None:
        pass


class Lease:
    """A named distributed lock with an expiry time. One `Lease` object at a time can hold it, across all processes.

    Args:
        name: Name of the lease.
        ttl_s: Seconds until it ends unless it is renewed, 0.1 to 86400.
        owner: A string that tells operators who holds it.
        prefix: Bytes before its key.
    """

    _is_parents = False
    """Whether the object held the lease when this process was forked, and was not asked to acquire it since."""

    _acquired_by: object = None
    _tenure = Tenure()
    _claim: Claim | None = None
    """The last attempted acquisition. It may have committed although its response is late or lost."""

    def __init__(self, name: str, *, ttl_s: float = 10.0, owner: str = "", prefix: bytes = b"") -> None:
        if isinstance(ttl_s, bool) or not isinstance(ttl_s, (int, float)) or not _MIN_TTL_S <= ttl_s <= _MAX_TTL_S:
            raise InvalidArgument(f"ttl_s must be {_MIN_TTL_S:g} to {_MAX_TTL_S:g} seconds, not {ttl_s!r}")
        self.name = name
        self.owner = owner
        self.token = 0
        """The fencing token while the lease is held, otherwise 0."""
        self._key = name_key("lease", name, prefix)
        self._ttl_ms = int(ttl_s * 1000)

    @overload  # generated
    def acquire(self, db: TransactionClient) -> bool: ...
    @overload
    def acquire(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, bool]: ...
    def acquire(self, db: Any) -> Any:
        """Try to acquire the lease. Return whether this object holds it now.

        If it held the lease before, it gets a new token and holds it for `ttl_s` from now. The holder is the
        object, so this raises InvalidArgument if another thread or task acquired it.
        """
        return in_client(db, self._acquire)

    @overload  # generated
    def renew(self, db: TransactionClient) -> None: ...
    @overload
    def renew(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, None]: ...
    def renew(self, db: Any) -> Any:
        """Hold the lease for another `ttl_s` from now. Raises LeaseLost if it has ended or has another holder."""
        self._check_process()
        return in_client(db, self._renew)

    @overload  # generated
    def release(self, db: TransactionClient) -> None: ...
    @overload
    def release(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, None]: ...
    def release(self, db: Any) -> Any:
        """Give up the lease, if it is still held."""
        self._check_process()
        return in_client(db, self._release)

    @overload  # generated
    def guard(self, txn: Transaction) -> None: ...
    @overload
    def guard(self, txn: AsyncTransaction) -> Coroutine[Any, Any, None]: ...
    def guard(self, txn: Any) -> Any:
        """Let a transaction commit only if the lease is still held then. Raises LeaseLost if it is not held now.

        A transaction that began before this object became the holder could miss the writes of the previous one. It
        gets a LeaseLost that `run` retries, unless it is pessimistic and the lease was free in between.

        The commit raises LeaseLost if the lease has ended since, or WriteConflict if it was acquired again.
        """
        refuse_client("guard", txn)
        refuse_snapshot("guard", txn)
        self._check_process()
        return in_transaction(txn, self._guard)

    def _leave_to_parent(self) -> None:
        if self.token:
            self.token, self._is_parents = 0, True

    def _check_process(self) -> None:
        notice_fork()
        if self._is_parents:
            raise ClientClosed(f"lease {self.name!r} was acquired before a fork and belongs to the parent process")

    async def _write(self, txn: AsyncTransaction, token: int, end_ms: int) -> None:
        await txn.put(self._key, encode((token, end_ms, self.owner)))

    def _owns(self, row: LeaseRow, now: Timestamp) -> bool:
        """Return True if the token in `row` is this object's. Adopt an acquisition whose response never arrived."""
        claim = self._claim
        if claim is not None and claim.old.token == self.token and claim.is_proved_by(row, now.physical_ms):
            self._take(claim, now)
        tenure = self._tenure
        if tenure.has(self.token):
            return tenure.has(row.token)
        # The lease was given up, or the caller has set the token.
        return self.token != 0 and row.token == self.token

    def _take(self, claim: Claim, committed_by: int) -> None:
        """Record that `claim` was committed at or before the timestamp `committed_by`, and take its token."""
        token = claim.new.token
        if claim.continues_tenure and self._tenure.has(claim.old.token):
            self._tenure = self._tenure._replace(last_token=max(token, self._tenure.last_token))
        else:
            self._tenure = Tenure(token, token, committed_by, claim.old)
        self.token = self._tenure.last_token

    async def _hold(
        self, db: AsyncTransactionClient, extend: Callable[[AsyncTransactionClient], Awaitable[int]]
    ) -> bool:
        """Call `extend` until enough of the lease is left after its commit, and return whether that succeeded.

        `extend` returns the new expiry time, or 0 if the lease cannot be acquired.
        """
        wanted_ms = self._ttl_ms / 2
        for _ in range(_MAX_ROUNDS):
            end_ms = await extend(db)
            if not end_ms:
                return False
            if await _left_ms(backend_of(db), end_ms) > wanted_ms:
                return True
            # The database may always be this slow, so from now on accept any remaining time.
            wanted_ms = 0
        return False

    async def _acquire(self, db: AsyncTransactionClient) -> bool:
        in_child(self, Lease._leave_to_parent)
        self._is_parents = False
        is_held = await self._hold(db, self._acquire_once)
        if not is_held:
            self.token = 0
        return is_held

    async def _acquire_once(self, db: AsyncTransactionClient) -> int:
        async def work(txn: AsyncTransaction) -> tuple[AsyncTransaction, Claim | None]:
            return txn, await self._write_claim(txn, caller)

        caller = _caller()
        # No application code runs in the transaction, so it needs no second timestamp (decision 0019).
        txn, claim = await run_own(db, work, causal=True)
        self._acquired_by = caller
        if claim is None:
            return 0
        assert txn.commit_ts is not None
        self._take(claim, txn.commit_ts)
        return claim.new.end_ms

    async def _write_claim(self, txn: AsyncTransaction, caller: object) -> Claim | None:
        """Write the next token in `txn`, and return that claim. Return None if another object holds the lease."""
        old = await _read(txn, self._key)
        now_ms = txn.start_ts.physical_ms
        is_held = now_ms < old.end_ms
        if is_held and not self._owns(old, txn.start_ts):
            return None
        if is_held and caller != self._acquired_by:
            raise InvalidArgument(
                f"lease {self.name!r} is already held by another thread or task through the same object: give each its "
                "own Lease, or extend it with renew"
            )
        # A restore may have taken the row back to before tokens that are still in use. Fewer than 1,000 are given
        # out in a millisecond, so all of those are below the restore's time in microseconds.
        restored = Timestamp(await last_restore(txn, [(self._key, self._key + b"\0")]))
        token = max(old.token, restored.physical_ms * 1000) + 1
        new = LeaseRow(token, now_ms + self._ttl_ms, self.owner)
        await self._write(txn, token, new.end_ms)
        claim = self._claim = Claim(old, new, continues_tenure=is_held and token == old.token + 1)
        return claim

    async def _renew(self, db: AsyncTransactionClient) -> None:
        if not await self._hold(db, self._renew_once):
            raise LeaseLost(f"lease {self.name!r} ended while it was renewed", token=self.token, key=self._key)

    async def _renew_once(self, db: AsyncTransactionClient) -> int:
        async def work(txn: AsyncTransaction) -> int:
            token = await self._check(txn, txn.start_ts)
            end_ms = txn.start_ts.physical_ms + self._ttl_ms
            await self._write(txn, token, end_ms)
            return end_ms

        return await run_own(db, work, causal=True)

    async def _release(self, db: AsyncTransactionClient) -> None:
        mine, claim = self.token, self._claim

        async def work(txn: AsyncTransaction) -> None:
            row = await _read(txn, self._key)
            is_claimed = claim is not None and claim.is_proved_by(row, txn.start_ts.physical_ms)
            if mine and (row.token == mine or is_claimed):
                await self._write(txn, row.token, 0)

        await run_own(db, work)
        # After an error the token stays, so that the call can be repeated.
        if self.token == mine:
            self.token = 0

    async def _guard(self, txn: AsyncTransaction) -> None:
        backend = backend_of(txn)
        # A transaction without keys has no commit that could fail. Nobody else uses this key, and it gets no value.
        await txn.lock_keys([self._key + encode((int(txn.start_ts),))])
        now = Timestamp(await now_ts(backend))
        token = await self._check(snapshot_at(backend, now), now)
        conditions_of(txn).setdefault((self._key, token), _Held(self.name, token, self._key, backend))
        # Its snapshot could miss the last writes of the previous holder.
        if not await self._sees_tenure(txn, token):
            text = f"lease {self.name!r} was acquired after this transaction began. Begin a new one"
            error = LeaseLost(text, token=token, key=self._key)
            error.retryable = True
            raise error

    async def _sees_tenure(self, txn: AsyncTransaction, token: int) -> bool:
        """Return True if no other object has held the lease since the snapshot that `txn` reads."""
        tenure = self._tenure
        if tenure.has(token) and tenure.since_ts <= txn.start_ts:
            return True
        # Read outside a serializable transaction, so that renewals of the row do not conflict with it.
        row = await _read(snapshot_at(backend_of(txn), txn.start_ts) if is_serializable(txn) else txn, self._key)
        if txn.is_pessimistic and tenure.has(token) and tenure.is_next_after(row, txn.start_ts.physical_ms):
            return True
        # With isolation RC, an older transaction reads the present too.
        return row.token == token

    async def _check(self, reader: Reader, now: Timestamp) -> int:
        """Return the token. Raises LeaseLost unless this object holds the lease at `now`."""
        row = await _read(reader, self._key)
        token, end_ms, owner = row
        if self._owns(row, now) and now.physical_ms < end_ms:
            return token
        is_held = now.physical_ms < end_ms
        who = f"held by {owner or 'another program'} (token {token})" if is_held else "not held"
        who += ": it expired" if end_ms and not is_held else ""
        raise LeaseLost(f"lease {self.name!r} is {who}. Acquire it again", token=token, key=self._key)
