"""Keeps the `Ledger` of an asyncio transaction, and reports stale writes.

A stale write need not be wrong. Two tasks that both store 90 may have meant to take 10 each from 100, or to set the
same value, and a task may mean to replace what its worker wrote. The calls are the same, so this is a hazard.

A call of a table or pattern takes several operations, and declares them as one `TableCall`. If it writes, what it reads
for that never reaches the program, so it does not count as a read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from typing import Final, NamedTuple

from pytikv.client.txn.state.sharing.callers import count_call, current_caller, described
from pytikv.client.txn.state.sharing.ledger import Caller, Change, Fields, Ledger
from pytikv.errors import InvalidArgument, format_key
from pytikv.settings.strictness import Hazard, report


class Intent(NamedTuple):
    """Whether a call of a table writes, and which fields it sets to values from the program."""

    writes: bool
    fields: Fields = None
    is_derived: Callable[[bytes], bool] = lambda key: False
    """Tells whether the call computes a key's write from the current rows, so that it cannot be stale."""
    computed: frozenset[str] = frozenset()
    """Further fields that it computes from the current row. They cannot be stale, but can make other writes stale."""


READS: Final = Intent(writes=False)
ADDS: Final = Intent(writes=True, fields=frozenset())
"""The call computes what it writes from the current value, so two of them lose nothing."""

TableCall = tuple["Tracker | None", Caller, Intent]
"""The tracker of the call's transaction, its caller and its intent."""

_ADVICE: Final = (
    "hold one asyncio.Lock from the read to the write in each task, or read the key again and compute the write from "
    "its new value"
)
_FORGOTTEN: Final = (
    "tasks share a transaction that has read or written too many keys to remember them all, so a lost update between "
    "these tasks may go unnoticed"
)
logger: Final = logging.getLogger("pytikv")
_NO_CALL: Final = (None, Caller(), READS)
table_call: Final[ContextVar[TableCall]] = ContextVar("pytikv_table_call", default=_NO_CALL)


class Tracker:
    """Follows the callers of one transaction."""

    __slots__ = ("_first", "_has_warned", "_is_shared", "_strict", "ledger")

    def __init__(self, strict: bool) -> None:
        self._strict = strict
        self.ledger = Ledger()
        self._first: object = None
        self._is_shared = False
        self._has_warned = False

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
        """Tell whether no other caller has read anything, so that a write needs neither `check` nor `wrote`."""
        if self._first is None:
            return True
        return not self._is_shared and current_caller() is self._first

    def moment(self) -> int:
        """Return the present, for later reads that see the transaction as it is now."""
        self._call()
        return self.ledger.now

    def read(self, keys: Iterable[bytes], moment: int | None = None) -> None:
        """Note a read of keys as they are now, or were at a moment."""
        caller, intent = self._call()
        if not intent.writes:
            self.ledger.note_keys(caller, keys, self.ledger.now if moment is None else moment)

    def read_range(self, start: bytes, end: bytes, moment: int) -> None:
        """Note a scan of `[start, end)`."""
        caller, intent = self._call()
        if not intent.writes:
            self.ledger.note_range(caller, start, end, moment)

    def check(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Report the first of the writes that is stale."""
        if not self._is_shared:
            return
        if self.ledger.has_forgotten and not self._has_warned:
            self._has_warned = True
            logger.warning(_FORGOTTEN)
        caller, intent = self._call()
        for key, value in writes.items():
            if self.ledger.is_stale(caller, key, value, intent.fields) and not intent.is_derived(key):
                self._report_stale(caller, key)
                return

    def _report_stale(self, caller: Caller, key: bytes) -> None:
        error = InvalidArgument(
            f"another task of this transaction changed key {format_key(key)} after this task had read it, and this "
            f"write would lose that change: {_ADVICE}"
        )
        # Python shows and remembers each distinct text, so the warning names the code and not the key.
        warning = (
            f"another task of this transaction changed a key after {described(caller)} had read it, and this write "
            f"replaces that change: {_ADVICE}"
        )
        report(Hazard.STALE_WRITE, error, strict=self._strict, text=warning, category=RuntimeWarning)

    def wrote(self, writes: Mapping[bytes, bytes | None], *, may_be_undone: bool) -> Sequence[Change]:
        """Note writes, and return their changes."""
        caller, intent = self._call()
        # The usual case: whoever joins later reads after these writes.
        if not self._is_shared and not may_be_undone:
            return ()
        fields = None if intent.fields is None else intent.fields | intent.computed
        return self.ledger.note_write(caller, writes, fields)

    def undid(self, changes: Iterable[Change]) -> None:
        """Note a rollback of changes."""
        self.ledger.note_undo(current_caller(), changes)
