"""`pytikv.connect` and `pytikv.connect_async`: the way to open a transaction client.

The `connect` methods of the classes keep their released defaults, so their clients are strict only on request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

from pytikv.client.base import ConnectTarget
from pytikv.client.connecting import Connecting
from pytikv.client.option_types import ConnectOptions
from pytikv.client.txn.client import AsyncTransactionClient

if TYPE_CHECKING:
    from pytikv.client.txn.blocking.client import TransactionClient


def connect(url: ConnectTarget, **options: Unpack[ConnectOptions]) -> TransactionClient:
    """Open a strict client for tables and transactions. Close it, or use it in a `with` statement.

    Its transactions are serializable, and it raises an error where a call could go on with wrong data. Only the keyword
    `strict=False` turns strictness off; the URL, the environment and a file of options cannot.

    Args:
        url: A URL such as `tikv://pd1:2379` or `embedded://:memory:`, a list of PD addresses, or an open client whose
            store and options the new client takes.
        **options: The fields of `ClientConfig`.

    Raises ConfigError, ConnectionFailed, DeadlineExceeded, and StorageError if an embedded store cannot be opened.
    """
    # The import is here because the blocking runtime needs `poll`, which asyncio programs can do without.
    from pytikv.client.txn.blocking.client import TransactionClient

    if options.get("strict") is None:
        options["strict"] = True
    return TransactionClient.connect(url, **options)


def connect_async(url: ConnectTarget, **options: Unpack[ConnectOptions]) -> Connecting[AsyncTransactionClient]:
    """Open a strict client for asyncio. Await the result, or use it in an `async with` statement.

    The arguments and errors are those of `connect`.
    """
    if options.get("strict") is None:
        options["strict"] = True
    return AsyncTransactionClient.connect(url, **options)
