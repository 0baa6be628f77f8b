"""Maintains the `AccessLog` of an asyncio transaction, and refuses stale writes.

A write is stale if another task has changed the key since this task read it. Two tasks that both store 90 may have
meant to take 10 each from 100. A task that means to replace the other's write shows that by reading the key again.

A call of a table or pattern consists of several operations, and declares them as one `TableCall`. If the call writes,
the results of its own reads never reach the application, so they do not count as reads.
"""

import logging
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from pytikv.client.txn.state.sharing.access_log import AccessLog, Caller, Change, Fields
from pytikv.errors import InvalidArgument, format_key
from pytikv.introspection.tasks import runs_one_call
from pytikv.rt.running_task import running_task
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.strictness import Hazard, report


class Intent(NamedTuple):
    """Describes a table call: whether it writes, and which fields it sets to values from the application."""

    writes: bool
    fields: Fields = None
    is_derived: Callable[[bytes], bool] = lambda key: False
    """Returns True for a key whose write the call computes from the current rows, so it cannot be stale."""
    computed: frozenset[str] = frozenset()
    """Fields that the call computes from the current row. They are never stale, but can make other writes stale."""


READS: Final = Intent(writes=False)
ADDS: Final = Intent(writes=True, fields=frozenset())
"""The call computes what it writes from the current value, so two of them lose nothing."""

TableCall = tuple["Tracker | None", Caller, Intent]
"""The tracker of the call's transaction, its caller and its intent."""

_ADVICE: Final = (
    "hold one asyncio.Lock from the read to the write in each task, or read the key again and compute the write from "
    "its new value"
)
_OVERWRITTEN: Final = (
    f"another task of this transaction changed a key after this task had read it, and that change is lost: {_ADVICE}"
)
_FORGOTTEN: Final = (
    "tasks share a transaction that has read or written too many keys to remember them all, so a lost update between "
    "these tasks may go unnoticed"
)
logger: Final = logging.getLogger("pytikv")
_NO_CALL: Final = (None, Caller(), READS)
table_call: Final[ContextVar[TableCall]] = ContextVar("pytikv_table_call", default=_NO_CALL)


class Tracker:
    """Records which caller makes each read and write of one transaction, and checks the writes."""

    __slots__ = ("_access_log", "_first", "_has_warned", "_is_shared")

    def __init__(self) -> None:
        self._access_log: AccessLog | None = None
        self._first: object = None
        self._is_shared = False
        self._has_warned = False

    @property
    def access_log(self) -> AccessLog:
        """The reads and writes so far. A transaction that only writes never creates it."""
        if self._access_log is None:
            self._access_log = AccessLog()
        return self._access_log

    def _call(self) -> tuple[Caller, Intent]:
        """Return the caller and the intent of the running operation."""
        tracker, caller, intent = table_call.get()
        if tracker is not self:
            caller, intent = count_call(), READS
        if self._first is None:
            self._first = caller
        elif caller is not self._first:
            self._is_shared = True
        return caller, intent

    def is_alone(self) -> bool:
        """Return True if no other caller has read anything, so that a write needs neither `check` nor `wrote`."""
        if self._first is None:
            return True
        return not self._is_shared and current_caller() is self._first

    def moment(self) -> int:
        """Return the current moment, for later reads that see the transaction as it is now."""
        self._call()
        return self.access_log.now

    def read(self, keys: Iterable[bytes], moment: int | None = None) -> None:
        """Note a read of keys as they are now, or were at a moment."""
        caller, intent = self._call()
        if not intent.writes:
            access_log = self.access_log
            access_log.note_keys(caller, keys, access_log.now if moment is None else moment)

    def read_range(self, start: bytes, end: bytes, moment: int) -> None:
        """Note a scan of `[start, end)`."""
        caller, intent = self._call()
        if not intent.writes:
            self.access_log.note_range(caller, start, end, moment)

    def check(self, writes: Mapping[bytes, bytes | None], config: ClientConfig) -> None:
        """Raise InvalidArgument if one of the writes is stale. Without the option `strict`, warn instead."""
        if not self._is_shared:
            return
        if self.access_log.has_forgotten and not self._has_warned:
            self._has_warned = True
            logger.warning(_FORGOTTEN)
        caller, intent = self._call()
        for key, value in writes.items():
            if self.access_log.is_stale(caller, key, value, intent.fields) and not intent.is_derived(key):
                cause = f"another task of this transaction changed key {format_key(key)} after this task had read it"
                error = InvalidArgument(
                    f"{cause}, and this write would lose that change: {_ADVICE}. With strict=False, this is a warning"
                )
                # A warning often goes to a log, so it does not show the key.
                report(Hazard.STALE_WRITE, error, strict=config.strict, text=_OVERWRITTEN)
                return

    def wrote(self, writes: Mapping[bytes, bytes | None], *, may_be_undone: bool) -> Sequence[Change]:
        """Record `writes`. Return their changes, which a savepoint passes to `undid` if it rolls them back."""
        caller, intent = self._call()
        # The usual case: there is one caller, and any later caller will read after these writes.
        if not self._is_shared and not may_be_undone:
            return ()
        fields = None if intent.fields is None else intent.fields | intent.computed
        return self.access_log.note_write(caller, writes, fields)

    def undid(self, changes: Iterable[Change]) -> None:
        """Note a rollback of changes."""
        self.access_log.note_undo(current_caller(), changes)


# --- callers ----------------------------------------------------------------------------------------------------------
# Identifies the *caller* of an operation: the task that runs application code.
#
# `asyncio.gather(txn.get(a), txn.get(b))` wraps each call in a task. Such a task only carries a value for its creator,
# so it counts as the same caller. asyncio does not record who created a task, but copies the creator's context. So
# this works if the creator was registered before it started the task.

_MAX_CREATORS: Final = 16  # each task of an endless chain may start the next
_NO_TASK: Final = Caller()

_callers: Final[weakref.WeakKeyDictionary[Any, Caller]] = weakref.WeakKeyDictionary()
_creator: Final[ContextVar[tuple[Caller, int] | None]] = ContextVar("pytikv_caller", default=None)
"""The caller of a context, and the number of its last call there."""


def current_caller() -> Caller:
    """Return the caller that the running task counts as."""
    task = running_task()
    if task is None:
        return _NO_TASK
    return _callers.get(task) or _register(task)


def count_call() -> Caller:
    """Return the current caller and count its call, so that tasks it starts later are ordered after this call."""
    task = running_task()
    if task is None:
        return _NO_TASK
    caller = _callers.get(task) or _register(task)
    # A task around a single call cannot put a new number into its creator's context.
    if caller.task() is task:
        caller.calls += 1
    _creator.set((caller, caller.calls))
    return caller


def _register(task: Any) -> Caller:
    creator, calls = _creator.get() or (None, 0)
    if creator is not None and runs_one_call(task):
        caller = creator
    else:
        creators = () if creator is None else ((creator.name, calls), *creator.creators[: _MAX_CREATORS - 1])
        caller = Caller(weakref.ref(task), creators)
        _creator.set((caller, 0))
    _callers[task] = caller
    return caller
