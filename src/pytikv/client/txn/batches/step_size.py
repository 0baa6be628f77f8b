"""The size limit of a *step*: one transaction of a table job or of a batch, whose size pytikv chooses.

An ordered watch holds all changes of a transaction in memory, each with its key, its new value and its old value. So
deleting a large value counts as much as writing it.
"""

from typing import Final

from pytikv.client.txn.state.buffer import MUST_NOT_EXIST, UNCHANGED, UNWRITTEN
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionTooLarge

STEP_BYTES: Final = 16 << 20
"""A quarter of the default buffer of a watch, which must also hold other transactions with that commit timestamp."""
CHANGE_BYTES: Final = 300
"""The memory that a watch needs for one change, in addition to its key and its two values."""


class StepTooLarge(TransactionTooLarge):
    """The changes of a step take `size_bytes`, which is more than `STEP_BYTES`. Repeat the step with fewer rows."""

    size_bytes = 0


async def check_step(txn: AsyncTransaction, small: bytes | None = None) -> int:
    """Return the memory that a watch needs for the writes of `txn`. Raises StepTooLarge above `STEP_BYTES`.

    This reads the old values that the transaction has not read yet. It skips inserted keys, and the keys with the
    prefix `small`, whose values have only a few bytes.
    """
    buffer = txn._buffer
    size_bytes = buffer.byte_count + CHANGE_BYTES * buffer.write_count
    replaced = [key for key, _, flags in buffer.items() if not flags & (UNWRITTEN | UNCHANGED | MUST_NOT_EXIST)]
    if small is not None:
        replaced = [key for key in replaced if not key.startswith(small)]
    if replaced and size_bytes <= STEP_BYTES:
        reader = await txn._reads().reader()
        size_bytes += sum(map(len, (await reader.batch_get(replaced)).values()))
    if size_bytes > STEP_BYTES:
        error = StepTooLarge(f"the changes of a step take {size_bytes} bytes, and the limit is {STEP_BYTES}")
        error.size_bytes = size_bytes
        raise error
    return size_bytes
