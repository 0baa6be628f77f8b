"""The classes that a transactional client makes: transactions and snapshots.

While calls are observed, the client uses the classes of `client.txn.observed` instead.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final, NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction


class Factories(NamedTuple):
    """A set of classes to make."""

    transaction: type[AsyncTransaction]
    snapshot: type[AsyncSnapshot]
    retried: type[AsyncTransaction]
    """The transactions of `run`."""
    recorded_run: Callable[[TxnBackend, int | None], AbstractContextManager[Attempts]] | None
    """Makes the attempts of a `run` that is recorded, with their limit. None if calls are not observed."""


PLAIN: Final = Factories(AsyncTransaction, AsyncSnapshot, AsyncTransaction, None)
