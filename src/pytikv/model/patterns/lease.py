# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""A lease, or distributed lock: one holder at a time, with an expiry time and a fencing token.

    free --acquire--> held until it expires --renew--> held for longer
    held --release, or expiry--> free

Expiry uses the cluster's time (the start_ts of the transaction that checks it), so the clocks of programs do not
matter. Each acquisition gets a *token* that is larger than all earlier ones, also after a restore.

Call `guard` in every transaction that relies on the lease. Such a transaction cannot commit after another holder has
acquired the lease, even if its program was suspended past the expiry: `guard` reads and locks the lease's row, and an
acquisition writes it. To protect something outside this store, send the token along and refuse tokens that are smaller
than one seen before.

Nothing runs in the background. To keep a lease, renew it in time, for example after two thirds of `ttl_s`.

A lease that is held at a fork stays with the parent. In the child, the object holds nothing and may try to acquire it.
"""

from __future__ import annotations

import sys
import threading
import warnings
from collections.abc import Coroutine
from typing import Any, Final, overload

from pytikv.client.txn.blocking import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.restores import last_restore
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import ClientClosed, InvalidArgument, TransactionError
from pytikv.model.dispatch import in_client, in_transaction, refuse_client
from pytikv.model.patterns.names import name_key
from pytikv.model.storage.tuples import decode, encode
from pytikv.rt.forks import in_child, notice_fork
from pytikv.types import Timestamp

__all__ = ["Lease", "LeaseLost"]

_MIN_TTL_S: Final = 0.1
_MAX_TTL_S: Final = 86_400.0


class LeaseLost(TransactionError):
    """The lease ended or belongs to another holder. Nothing was written. `token` belongs to the last holder."""

    def __init__(self, message: str = "", *, token: int = 0, key: bytes | None = None) -> None:
        super().__init__(message, key=key)
        self.token = token


def _caller() -> tuple[int, str]:
    """Return the current thread, and the name of the current asyncio task if there is one."""
    # A blocking program should not have to import asyncio.
    asyncio = sys.modules.get("asyncio")
    try:
        task = None if asyncio is None else asyncio.current_task()
    except RuntimeError:
        task = None
    return threading.get_ident(), "" if task is None else task.get_name()


class Lease:
    """A named lease: one `Lease` object at a time can hold it, in all programs.

    Args:
        name: Name of the lease.
        ttl_s: Seconds until it ends unless it is renewed, 0.1 to 86400.
        owner: Text that tells people who holds it.
        prefix: Bytes before its key.
    """

    _is_parents = False
    """Whether the object held the lease when this process was forked, and was not asked to acquire it since."""

    _acquired_by: object = None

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
        object, so this gives a warning if another thread or task acquired it.
        """
        return in_client(db, self._acquire)

    @overload  # generated
    def renew(self, db: TransactionClient) -> None: ...
    @overload
    def renew(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, None]: ...
    def renew(self, db: Any) -> Any:
        """Hold the lease for another `ttl_s` from now. Raises LeaseLost if it ended or another program holds it."""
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
        """Let a transaction commit only if the lease is still held then. Raises LeaseLost if it is not held now."""
        refuse_client("guard", txn)
        self._check_process()
        return in_transaction(txn, self._guard)

    def _leave_to_parent(self) -> None:
        if self.token:
            self.token, self._is_parents = 0, True

    def _check_process(self) -> None:
        notice_fork()
        if self._is_parents:
            raise ClientClosed(f"lease {self.name!r} was acquired before a fork and belongs to the parent process")

    async def _read(self, txn: AsyncTransaction) -> tuple[int, int, str]:
        """Return token, expiry in milliseconds of cluster time, and owner. A pessimistic transaction locks the row."""
        stored = await txn.get_for_update(self._key) if txn.is_pessimistic else await txn.get(self._key)
        if stored is None:
            return 0, 0, ""
        token, end_ms, owner = decode(stored)
        return token, end_ms, owner

    async def _write(self, txn: AsyncTransaction, token: int, end_ms: int) -> None:
        await txn.put(self._key, encode((token, end_ms, self.owner)))

    async def _acquire(self, db: AsyncTransactionClient) -> bool:
        async def work(txn: AsyncTransaction) -> int:
            token, end_ms, _ = await self._read(txn)
            now_ms = txn.start_ts.physical_ms
            if now_ms < end_ms and token != self.token:
                return 0
            if now_ms < end_ms and caller != self._acquired_by:
                self._warn_of_sharing()
            # A restore may have taken the row back to before tokens that are still in use. Fewer than 1,000 are given
            # out in a millisecond, so all of those are below the restore's time in microseconds.
            restored = Timestamp(await last_restore(txn, [(self._key, self._key + b"\0")]))
            token = max(token, restored.physical_ms * 1000)
            await self._write(txn, token + 1, now_ms + self._ttl_ms)
            return token + 1

        in_child(self, Lease._leave_to_parent)
        self._is_parents = False
        caller = _caller()
        self.token = await db.run(work)
        self._acquired_by = caller
        return self.token != 0

    def _warn_of_sharing(self) -> None:
        text = f"lease {self.name!r} is held by another thread or task through the same object, and now by both"
        warnings.warn(f"{text}: give each its own Lease, or extend it with renew", RuntimeWarning, stacklevel=1)

    async def _renew(self, db: AsyncTransactionClient) -> None:
        async def work(txn: AsyncTransaction) -> None:
            await self._check(txn)
            await self._write(txn, self.token, txn.start_ts.physical_ms + self._ttl_ms)

        await db.run(work)

    async def _release(self, db: AsyncTransactionClient) -> None:
        mine = self.token

        async def work(txn: AsyncTransaction) -> None:
            token, _, _ = await self._read(txn)
            if mine and token == mine:
                await self._write(txn, token, 0)

        await db.run(work)
        # After an error the token stays, so that the call can be repeated.
        if self.token == mine:
            self.token = 0

    async def _guard(self, txn: AsyncTransaction) -> None:
        await self._check(txn)
        await txn.lock_keys([self._key])

    async def _check(self, txn: AsyncTransaction) -> None:
        token, end_ms, owner = await self._read(txn)
        if self.token and token == self.token and txn.start_ts.physical_ms < end_ms:
            return
        who = f"held by {owner or 'another program'} (token {token})" if token != self.token else "not held: it expired"
        raise LeaseLost(f"lease {self.name!r} is {who}. Acquire it again", token=token, key=self._key)
