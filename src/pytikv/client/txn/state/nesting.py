"""Transactions that begin inside the block of another one.

Such an *inner* transaction is independent: it commits by itself, and stays if the outer one fails. That is right for an
audit row. But if the two use the same key, no wait and no retry can help:

* A transaction never waits for a lock of the other one, because the code that would release the lock is waiting too.
* An outer transaction that conflicts with its own inner one is not retried, because the retry would repeat both.

A task or thread that has only inherited the block may be meant to run beside it. Its waits are left alone, and
`retries.attempts` decides about its conflicts.
"""

from __future__ import annotations

import threading
import warnings
import weakref
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.state.buffer import LOCKED, LOCKED_SHARED, WriteBuffer
from pytikv.client.txn.state.conditions import OWN_STORE
from pytikv.errors import KeyExists, KeyLocked, LockTimeout, TikvError, WriteConflict, format_key
from pytikv.introspection.tasks import is_waiting_for
from pytikv.rt.interface import Runtime
from pytikv.rt.running_task import running_task
from pytikv.types import Timestamp

MAX_KEYS: Final = 100_000
"""An outer transaction remembers so many keys of its inner ones. A repetition of further ones gives only a warning."""
_REMEDY: Final = "pass the transaction to the helper, or call the helper after the block"
_REPEATED: Final = (
    "a transaction is retried, and repeats a transaction that was begun inside its block and is already applied. If "
    f"that write must happen only once, {_REMEDY}"
)

LockError = type[KeyLocked | LockTimeout | WriteConflict]


class Member(Protocol):
    """What this module needs of a transaction."""

    _backend: TxnBackend
    _buffer: WriteBuffer
    _id: Timestamp | None
    _runner: object

    @property
    def is_open(self) -> bool:
        """Whether the transaction has begun and not ended."""
        ...

    @property
    def is_pessimistic(self) -> bool:
        """Whether the transaction locks keys when it writes them."""
        ...

    def _nest(self) -> Nest: ...


class Clash(NamedTuple):
    """A key that an inner transaction has written. `is_certain`: the block was waiting for that transaction."""

    key: bytes
    is_certain: bool


def runner_of(rt: Runtime) -> object:
    """Return the thread or task that runs the present code."""
    if rt.exclusive_connections:
        return threading.get_ident()
    # A simulation has tasks of its own.
    return getattr(rt, "current", None) or running_task()


def is_waiting(member: Member) -> bool:
    """Tell whether the code that uses a transaction cannot go on before the present code has ended."""
    runner: Any = member._runner
    if runner is None or not member.is_open:
        return False
    if runner == runner_of(member._backend.rt):
        return True
    task = running_task()
    return task is not None and is_waiting_for(runner, task)


def _have_same_data(one: TxnBackend, other: TxnBackend) -> bool:
    if one.shared is other.shared:
        return True
    is_same_store = one.shared.get(OWN_STORE) is other.shared.get(OWN_STORE) and one.cluster_id == other.cluster_id
    return is_same_store and one.codec.prefix == other.codec.prefix


class Nest:
    """The relatives of one transaction. Most transactions have none, and so no such object."""

    __slots__ = ("_inner", "_outer", "_written", "applied", "was_applied_before")

    def __init__(self) -> None:
        self._outer: list[tuple[weakref.ref[Member], bool]] = []
        self._inner: weakref.WeakSet[Member] = weakref.WeakSet()
        self._written: dict[bytes, bool] = {}
        """The keys that inner transactions have committed, each with `Clash.is_certain`."""
        self.applied = 0
        """The number of inner transactions that have written something, or may have."""
        self.was_applied_before = False
        """Whether that happened in an earlier attempt too, and nobody was warned yet."""

    def begin_inside(self, own: Member, outer: Iterable[Member]) -> None:
        """Note the transactions in whose blocks this one begins."""
        for member in outer:
            is_certain = is_waiting(member)
            self._outer.append((weakref.ref(member), is_certain))
            if is_certain and member._runner == own._runner:
                member._nest()._inner.add(own)

    def _open_outer(self) -> list[tuple[Member, bool]]:
        members = [(reference(), is_certain) for reference, is_certain in self._outer]
        return [(member, is_certain) for member, is_certain in members if member is not None and member.is_open]

    # --- waits --------------------------------------------------------------------------------------------------------

    def refuse_wait(self, backend: TxnBackend, keys: Collection[bytes], kind: LockError, is_shared: bool) -> None:
        """Raise an error of this kind if a relative that waits for the present code has locked one of these keys."""
        outer = [member for member, _ in self._open_outer()]
        for member in (*outer, *self._inner):
            if not member.is_pessimistic or not _have_same_data(member._backend, backend):
                continue
            key = _first_locked(member._buffer, keys, is_shared)
            if key is not None and is_waiting(member):
                raise _locked_by_relative(key, member._id or 0, kind)

    def refuse_commit(self, backend: TxnBackend, keys: Collection[bytes]) -> None:
        """Like `refuse_wait`, for the keys of an optimistic commit."""
        # A commit conflicts with the lock of a younger transaction, and waits for that of an older one.
        is_inner = any(member.is_open and _first_locked(member._buffer, keys, False) for member in self._inner)
        self.refuse_wait(backend, keys, WriteConflict if is_inner else KeyLocked, False)

    # --- commits ------------------------------------------------------------------------------------------------------

    def warn_of_repetition(self) -> None:
        """Warn, once for each call, if the retry of an outer transaction is about to repeat this one."""
        nests = [member._nest() for member, _ in self._open_outer()]
        repeating = [nest for nest in nests if nest.was_applied_before]
        for nest in repeating:
            nest.was_applied_before = False
        if repeating:
            warnings.warn(_REPEATED, stacklevel=2)

    def note_commit(self, backend: TxnBackend, keys: Sequence[bytes]) -> None:
        """Tell the outer transactions that this one has written some keys, or may have."""
        for member, is_certain in self._open_outer():
            nest = member._nest()
            nest.applied += 1
            if _have_same_data(member._backend, backend):
                for key in keys[: max(0, MAX_KEYS - len(nest._written))]:
                    nest._written[key] = is_certain or nest._written.get(key, False)

    def clash(self, error: WriteConflict | KeyExists, prewritten: Collection[bytes]) -> Clash | None:
        """Return the inner write that explains a conflict of this transaction, or None.

        `prewritten`: the keys of an optimistic transaction. An error names only one cause, but each of them is one.
        """
        written = self._written.copy()
        keys = [key for key in (error.key, *prewritten) if key is not None and key in written]
        if (bounds := getattr(error, "key_range", None)) is not None:
            start, end = bounds
            keys += [key for key in written if start <= key and (not end or key < end)]
        clashes = [Clash(key, written[key]) for key in keys]
        return max(clashes, key=lambda clash: clash.is_certain, default=None)


def _first_locked(buffer: WriteBuffer, keys: Iterable[bytes], is_shared: bool) -> bytes | None:
    for key in keys:
        flags = buffer.flags(key)
        if flags & LOCKED and not (is_shared and flags & LOCKED_SHARED):
            return key
    return None


def _locked_by_relative(key: bytes, lock_ts: int, kind: LockError) -> TikvError:
    """Return the error for a wait that cannot end. `kind`: the class that the wait would have ended with."""
    text = (
        f"key {format_key(key)} is locked by transaction {lock_ts} of the same code: one of the two transactions was "
        f"begun inside the block of the other, so a wait would never end. Neither has committed: {_REMEDY}"
    )
    error: TikvError
    if issubclass(kind, WriteConflict):
        error = kind(text, key=key, conflict_start_ts=lock_ts)
    else:
        error = kind(text, key=key, lock_ts=lock_ts)
    error.retryable = False
    return error


def applied_text(count: int) -> str:
    """Return the sentence that says which writes of a failed transaction's block remain."""
    inner = "1 transaction that was" if count == 1 else f"{count} transactions that were"
    return f"The writes of this transaction were not applied, but those of {inner} begun inside its block remain"


def explain_clash(error: TikvError, clash: Clash, applied: int) -> None:
    """Turn a conflict into the final error for a transaction that its own inner one has overtaken."""
    error.retryable = False
    text = (
        f"the transaction conflicts with one that was begun inside its own block and has written key "
        f"{format_key(clash.key)}. A retry would repeat that write and conflict again. {applied_text(applied)}: "
        f"{_REMEDY}"
    )
    error.args = (text, *error.args[1:])
