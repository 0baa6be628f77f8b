"""The transactions of strict clients whose `with` block the running code is in. `run` and `attempts` have one too.

A table's call that is given the client there is no part of the transaction, which is nearly always a slip.

A task that is started inside a block belongs to it only while the block waits for it. Any other may be meant to run
beside the transaction, or long after it.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Final, NamedTuple, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.state.sharing.callers import current_caller
from pytikv.client.txn.state.sharing.ledger import Caller
from pytikv.errors import InvalidArgument
from pytikv.introspection.tasks import is_waiting_for
from pytikv.rt.running_task import running_task
from pytikv.settings.strictness import Hazard, report


class _Transaction(Protocol):
    @property
    def is_open(self) -> bool: ...


class _Block(NamedTuple):
    txn: weakref.ref[_Transaction]
    connection_id: int
    caller: Caller

    @property
    def is_open(self) -> bool:
        txn = self.txn()
        return txn is not None and txn.is_open

    def has_running_code(self, backend: TxnBackend) -> bool:
        if not self.is_open or self.connection_id != id(backend.shared):
            return False
        if self.caller is current_caller():
            return True
        owner = self.caller.task()
        return owner is not None and is_waiting_for(owner, running_task())


_blocks: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("pytikv_open_blocks", default=())


def enter_block(txn: _Transaction, backend: TxnBackend) -> None:
    """Note that the running code is in the block of a transaction, until that has ended."""
    outer = [block for block in _blocks.get() if block.is_open]
    _blocks.set((*outer, _Block(weakref.ref(txn), id(backend.shared), current_caller())))


def check_read(backend: TxnBackend) -> None:
    """Report a table's read that was given the client in the block of a transaction with the same connection."""
    for block in _blocks.get():
        if block.has_running_code(backend):
            error = InvalidArgument(
                "a table's read was given the client inside a transaction, so it would miss the transaction's writes, "
                "and the commit would not check it: pass the transaction, or db.snapshot() to read outside it"
            )
            report(Hazard.READ_BESIDE_TRANSACTION, error, strict=backend.config.strict)


def check_write(backend: TxnBackend, operation: str, table: str) -> None:
    """Like `check_read`, for an operation that writes."""
    for block in _blocks.get():
        if block.has_running_code(backend):
            error = InvalidArgument(
                f"{operation} of table {table!r} was given the client inside a transaction, so a rollback would not "
                "undo it. Nothing was written: pass the transaction to a call that takes one, or write after the "
                "block. A db.run of its own inside the block stays too, but is repeated with each attempt"
            )
            report(Hazard.WRITE_BESIDE_TRANSACTION, error, strict=backend.config.strict)
