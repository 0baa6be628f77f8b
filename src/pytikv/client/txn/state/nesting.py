"""Transactions that begin inside the block of another transaction.

Such an *inner* transaction is independent: it commits by itself, and its writes stay if the *outer* one fails. That is
right for an audit row, and for a helper that creates a missing row. Two rules apply if both use the same key:

* Neither waits without a limit for the other's lock if the code that would release the lock is itself waiting, which
  would be a deadlock. A task or thread that has only inherited the block may run independently, so it waits as usual.
* An outer transaction that conflicts with a write of its inner one is retried. If an inner transaction of the retry
  repeats that write, its commit is refused, because each attempt would apply the write again and fail again. It may
  store the same value again if the outer transaction only reads the key, because that changes nothing.
"""

import itertools
import threading
import warnings
import weakref
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple, Protocol

from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.calls.current import current_deadline
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.state.buffer import (
    DELETED,
    LOCKED,
    LOCKED_SHARED,
    MUST_NOT_EXIST,
    UNCHANGED,
    UNWRITTEN,
    WriteBuffer,
)
from pytikv.client.txn.state.conditions import OWN_STORE
from pytikv.errors import InvalidArgument, KeyExists, KeyLocked, LockTimeout, TikvError, WriteConflict, format_key
from pytikv.introspection.tasks import is_waiting_for
from pytikv.rt.interface import Runtime
from pytikv.rt.running_task import running_task
from pytikv.settings.strictness import Hazard, report
from pytikv.types import Timestamp

MAX_KEYS: Final = 100_000
"""The most inner keys that an outer transaction remembers. A repeated write of a further key only warns."""
_REMEDY: Final = "pass the transaction to the helper, or call the helper after the block"
_REPEATED: Final = (
    "a transaction is retried, and repeats a transaction that was begun inside its block and has already "
    f"committed. If that write must happen only once, {_REMEDY}"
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


_Change = tuple[bytes, int | None]
"""A key, and the hash of its new value or None for a deletion."""


class Conflicts(NamedTuple):
    """The keys and ranges in which writes of inner transactions have made an outer transaction fail."""

    keys: frozenset[bytes] = frozenset()
    ranges: frozenset[tuple[bytes, bytes]] = frozenset()
    """The scanned ranges that inner writes have changed. A repeated insert may use another key in the range."""
    harmless: frozenset[_Change] = frozenset()
    """The inner writes whose exact repetition the outer transaction would not notice."""

    def union(self, other: Conflicts) -> Conflicts:
        """Return these conflicts together with those of a later attempt."""
        harmless = other.harmless if other.keys else self.harmless
        return Conflicts(self.keys | other.keys, self.ranges | other.ranges, harmless)

    def covers(self, change: _Change) -> bool:
        """Return True if the inner write `change` would cause one of these conflicts again."""
        if change in self.harmless:
            return False
        key = change[0]
        return key in self.keys or any(_is_within(key, *bounds) for bounds in self.ranges)


def runner_of(rt: Runtime) -> object:
    """Return the thread or task that runs the present code."""
    if rt.exclusive_connections:
        return threading.get_ident()
    # A simulation has tasks of its own.
    return getattr(rt, "current", None) or running_task()


def is_waiting(member: Member) -> bool:
    """Return True if the code that uses `member` is blocked until the running code has finished."""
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
    """The outer and inner transactions of one transaction. It is created only if there are any."""

    __slots__ = ("_inner", "_outer", "_written", "applied", "earlier_conflicts", "sources", "was_applied_before")

    def __init__(self) -> None:
        self._outer: list[weakref.ref[Member]] = []
        self._inner: weakref.WeakSet[Member] = weakref.WeakSet()
        self._written: dict[bytes, int | None] = {}
        """The last change of each key that inner transactions have written."""
        self.earlier_conflicts = Conflicts()
        """The conflicts that inner transactions caused in earlier attempts of the same call."""
        self.sources: list[object] = []
        """The iterators whose items this transaction has written."""
        self.applied = 0
        """The number of inner transactions that have written something, or may have."""
        self.was_applied_before = False
        """Whether an earlier attempt also had applied inner transactions, and no warning was given yet."""

    def begin_inside(self, own: Member, outer: Iterable[Member]) -> None:
        """Record that `own`, the transaction of this object, begins inside the blocks of the transactions `outer`."""
        for member in outer:
            self._outer.append(weakref.ref(member))
            if member._runner == own._runner:
                member._nest()._inner.add(own)

    def _open_outer(self) -> list[Member]:
        members = [reference() for reference in self._outer]
        return [member for member in members if member is not None and member.is_open]

    # --- waits --------------------------------------------------------------------------------------------------------

    def refuse_wait(self, backend: TxnBackend, keys: Collection[bytes], kind: LockError, is_shared: bool) -> None:
        """Raise `kind` if an outer or inner transaction has locked one of `keys` and waits for the running code."""
        # A deadline ends the wait anyway, and the application may expect the usual timeout error.
        if current_deadline() is not None:
            return
        for member in (*self._open_outer(), *self._inner):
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

    def refuse_repetition(self, backend: TxnBackend, buffer: WriteBuffer) -> None:
        """Raise WriteConflict if this transaction repeats a write that made an earlier attempt of an outer one fail."""
        for member in self._open_outer():
            conflicts = member._nest().earlier_conflicts
            if not conflicts.keys or not _have_same_data(member._backend, backend):
                continue
            # The store refuses a repeated insert itself, and the application may expect that KeyExists.
            if any(flags & MUST_NOT_EXIST and key in conflicts.keys for key, _, flags in buffer.items()):
                continue
            change = next(filter(conflicts.covers, _changes(buffer)), None)
            if change is not None:
                raise _repeated_conflict(change[0])

    def warn_of_repetition(self) -> None:
        """Warn, once per `run`, if this inner transaction is being repeated because an outer one is retried."""
        nests = [member._nest() for member in self._open_outer()]
        repeating = [nest for nest in nests if nest.was_applied_before]
        for nest in repeating:
            nest.was_applied_before = False
        if repeating:
            warnings.warn(_REPEATED, stacklevel=2)

    def note_commit(self, backend: TxnBackend, buffer: WriteBuffer) -> None:
        """Tell the outer transactions that this one has committed, or may have."""
        for member in self._open_outer():
            nest = member._nest()
            nest.applied += 1
            if _have_same_data(member._backend, backend):
                room = max(0, MAX_KEYS - len(nest._written))
                nest._written.update(itertools.islice(_changes(buffer), room))

    def conflicts(self, error: WriteConflict | KeyExists, prewritten: Collection[bytes]) -> Conflicts:
        """Return the inner writes that may have caused `error` in this transaction.

        `prewritten` has the keys of an optimistic transaction. The error names only one key, but an inner write of any
        of them would conflict.
        """
        # An inner transaction in another thread may commit meanwhile.
        changes = self._written.copy()
        written = frozenset(changes)
        harmless = frozenset((key, changes[key]) for key in written.difference(prewritten))
        keys = written.intersection([error.key, *prewritten])
        bounds = getattr(error, "key_range", None)
        # Other writes in the range may not matter to the scan, as with an update and a count. A long scan names no key.
        suspects = written if error.key is None else written.intersection([error.key])
        if bounds is not None and (scanned := {key for key in suspects if _is_within(key, *bounds)}):
            return Conflicts(keys | scanned, frozenset([bounds]), harmless)
        return Conflicts(keys, harmless=harmless)


def _is_within(key: bytes, start: bytes, end: bytes) -> bool:
    return start <= key and (not end or key < end)


def _changes(buffer: WriteBuffer) -> Iterator[_Change]:
    """Yield the puts and deletions of `buffer`. Keys that are only locked, as for references, are skipped."""
    for key, value, flags in buffer.items():
        if not flags & (UNWRITTEN | UNCHANGED):
            yield key, None if flags & DELETED else hash(value)


def _first_locked(buffer: WriteBuffer, keys: Iterable[bytes], is_shared: bool) -> bytes | None:
    for key in keys:
        flags = buffer.flags(key)
        if flags & LOCKED and not (is_shared and flags & LOCKED_SHARED):
            return key
    return None


def _locked_by_relative(key: bytes, lock_ts: int, kind: LockError) -> TikvError:
    """Return the error for a wait that could never end. `kind` is the class that its timeout would have raised."""
    text = (
        f"key {format_key(key)} is locked by transaction {lock_ts}. That transaction and this one are nested: one was "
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


def _conflict_text(key: bytes) -> str:
    return f"conflicts with one that was begun inside its own block and has written key {format_key(key)}"


def explain_conflict(error: WriteConflict, key: bytes, applied: int) -> None:
    """Rewrite the message of `error` to say that an inner transaction's write of `key` has caused it."""
    error.args = (f"the transaction {_conflict_text(key)}. {applied_text(applied)}: {_REMEDY}", *error.args[1:])


def _repeated_conflict(key: bytes) -> WriteConflict:
    error = WriteConflict(
        f"a retried transaction {_conflict_text(key)}. That write was already applied in an earlier attempt, "
        f"so it was not repeated: {_REMEDY}",
        key=key,
    )
    error.retryable = False
    return error


# --- open blocks ------------------------------------------------------------------------------------------------------
# Detects a call that uses the client instead of the transaction, inside that transaction's block.
#
# Such a call is not part of the transaction, which is nearly always a mistake.
#
# A task that is started inside a block inherits the block with its context, and its calls are refused too. If the block
# is not known to wait for the task, the task may be meant to run independently, so its error gives other advice. Once
# the transaction has ended, the task may use the client.

_UNSEEN: Final = "misses the transaction's writes, and the commit does not check it"


def _guarded(backend: TxnBackend) -> list[Member]:
    """Return the surrounding open transactions that use the same connection as `backend`."""
    around: list[Member] = surrounding_transactions()
    return [txn for txn in around if txn._backend.shared is backend.shared]


def check_read(backend: TxnBackend, kind: str = "table") -> None:
    """Report a read of a table or counter that was given the client inside a transaction of that client."""
    if current_block() and _guarded(backend):
        _report_read(backend, f"a {kind}'s read was given the client", "pass the transaction")


def check_key_read(backend: TxnBackend) -> None:
    """Like `check_read`, for the client's own `get`."""
    if current_block() and _guarded(backend):
        _report_read(backend, "get was called on the client", "use the transaction's get")


def _report_read(backend: TxnBackend, slip: str, remedy: str) -> None:
    if _is_inside_block(backend):
        error = InvalidArgument(
            f"{slip} inside a transaction, so it would miss the transaction's writes, and the commit would not check "
            f"it: {remedy}, or db.snapshot() to read outside it. With strict=False, this is a warning"
        )
        text = f"{slip} inside a transaction, so it {_UNSEEN}: {remedy}, or db.snapshot()"
        report(Hazard.READ_BESIDE_TRANSACTION, error, strict=backend.config.strict, text=text)
    else:
        _report_task(Hazard.READ_BESIDE_TRANSACTION, backend, slip, f"it {_UNSEEN}", "db.snapshot()")


def check_write(backend: TxnBackend, operation: str, name: str, kind: str = "table") -> None:
    """Like `check_read`, for an operation that writes."""
    if current_block() and _guarded(backend):
        slip = f"{operation} of {kind} {name!r} was given the client"
        _report_write(backend, slip, "pass the transaction to a call that takes one")


def check_key_write(backend: TxnBackend, method: str) -> None:
    """Like `check_write`, for the client's own `put` and `delete`."""
    if current_block() and _guarded(backend):
        _report_write(backend, f"{method} was called on the client", f"use the transaction's {method}")


def _report_write(backend: TxnBackend, slip: str, remedy: str) -> None:
    if _is_inside_block(backend):
        error = InvalidArgument(
            f"{slip} inside a transaction, so a rollback would not undo it. Nothing was written: {remedy}, "
            "or write after the block. With strict=False, this is a warning"
        )
        text = f"{slip} inside a transaction, so a rollback will not undo it: {_REMEDY}"
        report(Hazard.WRITE_BESIDE_TRANSACTION, error, strict=backend.config.strict, text=text)
    else:
        _report_task(
            Hazard.WRITE_BESIDE_TRANSACTION, backend, slip, "a rollback will not undo it", "a db.run of its own"
        )


def _is_inside_block(backend: TxnBackend) -> bool:
    return any(map(is_waiting, _guarded(backend)))


def _report_task(hazard: Hazard, backend: TxnBackend, slip: str, harm: str, beside: str) -> None:
    task = running_task()
    function = getattr(task and task.get_coro(), "__qualname__", None)
    where = "a task" if function is None else f"the task {function}"
    text = (
        f"{slip} in {where}, which was started inside a transaction that is still open, so {harm}. Pass the "
        f"transaction. If the task is meant to run beside the transaction, use {beside}, or start the task outside "
        "the block, or run an async function of your own with create_task(..., context=contextvars.Context())"
    )
    error = InvalidArgument(f"{text}. The call has done nothing. With strict=False, this is a warning")
    report(hazard, error, strict=backend.config.strict, text=text)
