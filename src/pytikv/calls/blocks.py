"""The transactions whose `with` block the running code is in. `run` has such a block too.

The blocks follow the context, so a task that is started inside a block sees it for as long as the transaction is open.
Every transaction pays for this, so the usual case is kept short: a block that has none around it is emptied when its
transaction ends, and `current_block()` is then false.
"""

import weakref
from contextvars import ContextVar
from typing import Any, Final

Block = list["weakref.ref[Any]"]
"""The transaction of a block, and then those of the blocks around it. Each is an `AsyncTransaction`."""

_current: Final[ContextVar[Block | None]] = ContextVar("pytikv_block", default=None)
current_block: Final = _current.get
"""Return a false value if the running code is in no block. Otherwise ask `surrounding_transactions`."""
set_block: Final = _current.set


def leave_blocks() -> None:
    """Free a background task of pytikv from the blocks in which it was started."""
    _current.set(None)


def surrounding_transactions() -> list[Any]:
    """Return the open transactions of all blocks around the running code, the innermost first."""
    # Another thread may empty the block meanwhile.
    found = [reference() for reference in tuple(_current.get() or ())]
    return [txn for txn in dict.fromkeys(found) if txn is not None and txn.is_open]
