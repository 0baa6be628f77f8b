"""The transactions of strict clients whose `with` block the running code is in. `run` and `attempts` have one too.

A task that is started inside a block does not belong to it, because it may run long after the transaction.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Final, NamedTuple, Protocol

from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.sharing.callers import current_caller


class _Transaction(Protocol):
    @property
    def is_open(self) -> bool: ...


class _Block(NamedTuple):
    txn: weakref.ref[_Transaction]
    connection_id: int
    caller: object

    @property
    def is_open(self) -> bool:
        txn = self.txn()
        return txn is not None and txn.is_open


_blocks: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("pytikv_open_blocks", default=())


def enter_block(txn: _Transaction, backend: TxnBackend) -> None:
    """Note that the running code is in the block of a transaction, until that has ended."""
    outer = [block for block in _blocks.get() if block.is_open]
    _blocks.set((*outer, _Block(weakref.ref(txn), id(backend.shared), current_caller())))


def is_in_block(backend: TxnBackend) -> bool:
    """Tell whether the running code is in the block of a transaction with the same connection."""
    for block in _blocks.get():
        if block.is_open and block.connection_id == id(backend.shared) and block.caller is current_caller():
            return True
    return False
