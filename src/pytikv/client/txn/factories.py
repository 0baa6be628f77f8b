"""The classes from which a client creates its transactions and snapshots.

An observed client uses the classes of `client.txn.observed` instead of the plain ones.
"""

from typing import Final, NamedTuple

from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction


class Factories(NamedTuple):
    """The classes that one client instantiates."""

    transaction: type[AsyncTransaction]
    snapshot: type[AsyncSnapshot]
    retried: type[AsyncTransaction]
    """The transactions of `run`."""
    attempts: type[Attempts]


PLAIN: Final = Factories(AsyncTransaction, AsyncSnapshot, AsyncTransaction, Attempts)
