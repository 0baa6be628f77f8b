"""The classes that a transactional client makes: transactions and snapshots.

While calls are observed, the client uses the classes of `client.txn.observed` instead.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction


class Factories(NamedTuple):
    """A set of classes to make."""

    transaction: type[AsyncTransaction]
    snapshot: type[AsyncSnapshot]
    retried: type[AsyncTransaction]
    """The transactions of `run`."""
    attempts: type[Attempts]


PLAIN: Final = Factories(AsyncTransaction, AsyncSnapshot, AsyncTransaction, Attempts)
