"""`pytikv.connect` and `pytikv.connect_async`: the way to open a transaction client."""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

from pytikv.client.base import ConnectTarget
from pytikv.client.connecting import Connecting
from pytikv.client.option_types import ConnectOptions
from pytikv.client.txn.client import AsyncTransactionClient

if TYPE_CHECKING:
    from pytikv.client.txn.blocking.client import TransactionClient


def connect(url: ConnectTarget, **options: Unpack[ConnectOptions]) -> TransactionClient:
    """Open a client for transactions and tables. Close it, or use it in a `with` statement.

    It is the same as `TransactionClient.connect`.

    Args:
        url: A URL such as `tikv://pd1:2379` or `embedded://:memory:`, a list of PD addresses, or an open client whose
            store and options the new client takes.
        **options: The fields of `ClientConfig`.

    Raises ConfigError, ConnectionFailed, DeadlineExceeded, and StorageError if an embedded store cannot be opened.
    Raises `jobs.RestoreUnfinished` while a restore or the first copy of the whole keyspace is unfinished.
    """
    # The import is here because the blocking runtime needs `poll`, which asyncio applications can do without.
    from pytikv.client.txn.blocking.client import TransactionClient

    return TransactionClient.connect(url, **options)


def connect_async(url: ConnectTarget, **options: Unpack[ConnectOptions]) -> Connecting[AsyncTransactionClient]:
    """Open a client for asyncio. Await the result, or use it in an `async with` statement.

    The arguments and errors are those of `connect`.
    """
    return AsyncTransactionClient.connect(url, **options)
