"""The public names of the clients exist, and imports stay light."""

import pytest

import pytikv
from pytikv.client.raw.blocking import RawClient
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient

pytestmark = pytest.mark.python_version


def test_required_members() -> None:
    assert {"get", "put", "delete", "scan", "compare_and_swap", "batch_get"} <= set(dir(RawClient))
    assert {"begin", "run", "snapshot", "current_timestamp", "gc"} <= set(dir(TransactionClient))
    assert {"split", "delete_range", "unsafe_destroy_range"} <= set(dir(TransactionClient))
    assert {"get", "get_for_update", "lock_keys", "savepoint", "commit", "outcome"} <= set(dir(Transaction))


def test_public_names() -> None:
    for name in pytikv.__all__:
        assert getattr(pytikv, name) is not None
    assert set(pytikv.__all__) <= set(dir(pytikv))
    with pytest.raises(AttributeError, match="nonsense"):
        pytikv.nonsense  # noqa: B018 - reading it is the test
    assert pytikv.RawClient is RawClient
    assert pytikv.AsyncRawClient is AsyncRawClient
    assert pytikv.TransactionClient is TransactionClient
    assert pytikv.AsyncTransactionClient is AsyncTransactionClient
    assert pytikv.Transaction is Transaction
    assert pytikv.Snapshot is Snapshot


def test_connect_refuses_bad_arguments_before_connecting() -> None:
    for target, options in [
        ("redis://x", {}),
        ("k8s://ns/c", {}),
        ("tikv://u:p@h", {}),
        ("embedded://:memory:", {"timeot": 1}),
        ("tikv://h/ks", {"keyspace": "other"}),
        ("tikv://h/ks", {"api_version": 1}),
        ("tikv://h", {"api_version": 2, "cf": "write"}),
    ]:
        with pytest.raises(pytikv.ConfigError):
            pytikv.RawClient.connect(target, **options)
    with pytest.raises(pytikv.WrongType):
        pytikv.RawClient.connect(7)  # type: ignore[arg-type]
