"""The transactions whose `with` block the running code is in. `run` and `attempts` have such a block too.

The blocks follow the context, so a task that is started inside a block sees it for as long as the transaction is open.
A block is never left: it stops counting when its transaction ends, which saves each transaction a step.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Any, Final

Block = tuple["weakref.ref[Any]", "Block | None"]
"""An `AsyncTransaction`, and the block around its own."""

_innermost: Final[ContextVar[Block | None]] = ContextVar("pytikv_block", default=None)


def innermost_block() -> Block | None:
    """Return the innermost block whose transaction is open, or None."""
    block = _innermost.get()
    while block is not None:
        txn = block[0]()
        if txn is not None and txn.is_open:
            break
        block = block[1]
    return block


def enter_block(txn: object) -> None:
    """Note that the running code is in the block of a transaction, until that transaction has ended."""
    _innermost.set((weakref.ref(txn), innermost_block()))


def leave_blocks() -> None:
    """Free a background task of pytikv from the blocks in which it was started."""
    _innermost.set(None)


def surrounding_transactions() -> list[Any]:
    """Return the open transactions of all blocks around the running code, the innermost first."""
    found: list[Any] = []
    block = _innermost.get()
    while block is not None:
        txn = block[0]()
        if txn is not None and txn.is_open and txn not in found:
            found.append(txn)
        block = block[1]
    return found
