"""What `with_options` may change, and how clients behave as Python objects."""

import dataclasses
import inspect
import pickle
from typing import Any

import pytest

import pytikv
from pytikv.client import option_types
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.txn.client import AsyncTransactionClient

pytestmark = pytest.mark.python_version


@pytest.mark.parametrize(
    ("cls", "keywords"),
    [(pytikv.RawClient, option_types.RawViewOptions), (pytikv.TransactionClient, option_types.ViewOptions)],
)
def test_a_view_takes_the_options_that_editors_offer_and_no_others(cls: Any, keywords: Any) -> None:
    offered = {*keywords.__annotations__, *inspect.signature(cls.with_options).parameters}
    with cls.connect("embedded://:memory:") as client:
        values = {field.name: getattr(client.config, field.name) for field in dataclasses.fields(client.config)}
        for name, value in values.items():
            if name in offered or value is None:
                assert client.with_options(**{name: value}).config == client.config
            else:
                with pytest.raises(pytikv.ConfigError, match=f"{name!r} cannot change"):
                    client.with_options(**{name: value})


def test_a_client_is_opened_by_connect() -> None:
    for cls in (pytikv.RawClient, pytikv.TransactionClient, AsyncRawClient, AsyncTransactionClient):
        with pytest.raises(pytikv.WrongType, match=rf"{cls.__name__}\.connect\(url\)"):
            cls("tikv://127.0.0.1:2379")  # type: ignore[arg-type]


def test_a_client_is_not_pickled(tikv: pytikv.RawClient) -> None:
    with pytest.raises(TypeError, match="RawClient cannot be copied or pickled: connect in each process"):
        pickle.dumps(tikv)


def test_reprs_describe_their_objects(tikv_db: pytikv.TransactionClient) -> None:
    txn = tikv_db.begin(pessimistic=True)
    assert repr(txn) == f"<Transaction start_ts={txn.start_ts} pessimistic open>"
    txn.rollback()
    assert repr(txn).endswith("rolled_back>")
    snapshot = tikv_db.snapshot()
    assert repr(snapshot) == f"<Snapshot ts={snapshot.ts}>"


@pytest.mark.parametrize("cls", [pytikv.RawClient, pytikv.TransactionClient])
def test_reprs_of_clients(cls: Any) -> None:
    with cls.connect("embedded://:memory:") as client:
        assert repr(client) == f"<{cls.__name__} embedded://:memory: open>"
        assert repr(client.with_options(timeout=1)) == repr(client)
    assert repr(client) == f"<{cls.__name__} embedded://:memory: closed>"
