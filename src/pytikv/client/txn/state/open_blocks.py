"""The guard against a client that stands in for the transaction of a strict client, inside its block.

A table's call that is given the client there is no part of the transaction, which is nearly always a slip.

A task that is started inside a block inherits it with the context. If the block is seen to wait for the task, the task
belongs to it, and the call is refused. Any other task may be awaited in a way that cannot be followed, or may be meant
to run beside the transaction, so it gets a warning. Once the transaction has ended, the task is free.
"""

from __future__ import annotations

import warnings

from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.state.nesting import Member, is_waiting
from pytikv.errors import InvalidArgument
from pytikv.rt.running_task import running_task
from pytikv.settings.strictness import Hazard, report


def _guarded(backend: TxnBackend) -> list[Member]:
    """Return the surrounding transactions that a strict client with the same connection has begun."""
    around: list[Member] = surrounding_transactions()
    return [txn for txn in around if txn._backend.shared is backend.shared and txn._backend.config.strict]


def check_read(backend: TxnBackend) -> None:
    """Report a table's read that was given the client in the block of a transaction with the same connection."""
    if current_block() and _guarded(backend):
        _report_read(backend)


def _report_read(backend: TxnBackend) -> None:
    slip = "a table's read was given the client"
    if _is_inside_block(backend):
        error = InvalidArgument(
            f"{slip} inside a transaction, so it would miss the transaction's writes, and the commit would not check "
            "it: pass the transaction, or db.snapshot() to read outside it"
        )
        report(Hazard.READ_BESIDE_TRANSACTION, error, strict=backend.config.strict)
    elif backend.config.strict:
        _warn_task(slip, "it misses the transaction's writes, and the commit does not check it", "db.snapshot()")


def check_write(backend: TxnBackend, operation: str, table: str) -> None:
    """Like `check_read`, for an operation that writes."""
    if current_block() and _guarded(backend):
        _report_write(backend, operation, table)


def _report_write(backend: TxnBackend, operation: str, table: str) -> None:
    slip = f"{operation} of table {table!r} was given the client"
    if _is_inside_block(backend):
        error = InvalidArgument(
            f"{slip} inside a transaction, so a rollback would not undo it. Nothing was written: pass the transaction "
            "to a call that takes one, or write after the block. A db.run of its own inside the block stays too, but "
            "is repeated with each attempt"
        )
        report(Hazard.WRITE_BESIDE_TRANSACTION, error, strict=backend.config.strict)
    elif backend.config.strict:
        _warn_task(slip, "a rollback will not undo it", "a db.run of its own")


def _is_inside_block(backend: TxnBackend) -> bool:
    return any(map(is_waiting, _guarded(backend)))


def _warn_task(slip: str, harm: str, beside: str) -> None:
    # The depth of the program's call varies, so the text names the task's function instead of a line.
    task = running_task()
    function = getattr(task and task.get_coro(), "__qualname__", None)
    where = "a task" if function is None else f"the task {function}"
    warnings.warn(
        f"{slip} in {where}, which was started inside a transaction that is still open, so {harm}. Pass the "
        f"transaction. If the task is meant to run beside the transaction, use {beside}, or start the task outside "
        "the block or with create_task(..., context=contextvars.Context())",
        RuntimeWarning,
        stacklevel=1,
    )
