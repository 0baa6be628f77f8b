"""Clients with an outdated store address, and a server on real sockets."""

import asyncio
import socket
from typing import Any

import pytest

import pytikv
from pytikv.client.connections.backoff import Backoffer
from pytikv.errors import ConfigError, ConnectionFailed, UnsupportedByServer
from pytikv.types import Store
from pytikv.wire.errors import ConnectFailed, RpcError, Status


def outdate(core: Any) -> None:
    """Give the client a store address where nothing listens, as after a move."""
    stores = core._backend._cluster.stores
    for store in stores.entries():
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            stores.put(Store(store.id, f"127.0.0.1:{unused.getsockname()[1]}"))
        store.resolved_at -= 1.0


@pytest.fixture
def backoffs(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The reasons for which calls have paused."""
    kinds, backoff = [], Backoffer.backoff

    def noted(backoffer: Backoffer, kind: Any, *args: Any, **options: Any) -> Any:
        kinds.append(kind)
        return backoff(backoffer, kind, *args, **options)

    monkeypatch.setattr(Backoffer, "backoff", noted)
    return kinds


def test_blocking(serving, backoffs) -> None:
    with serving() as server, server.connect() as kv:
        kv.put(b"a", b"1")
        outdate(kv._core)
        backoffs.clear()
        assert kv.get(b"a") == b"1"
        assert len(backoffs) <= 1


def test_asyncio(serving, backoffs) -> None:
    async def main(url: str) -> None:
        async with await pytikv.AsyncRawClient.connect(url) as kv:
            await kv.put(b"a", b"1")
            outdate(kv)
            backoffs.clear()
            assert await kv.get(b"a") == b"1"
            assert len(backoffs) <= 1

    with serving() as server:
        asyncio.run(main(server.url))


STRANGERS = {
    "tls": ConnectFailed("certificate verify failed", reason="tls"),
    "protocol": ConnectFailed("this is no gRPC server", reason="protocol"),
    "service": RpcError(Status.UNIMPLEMENTED, "unknown service tikvpb.Tikv"),
    "cluster": RpcError(Status.INVALID_ARGUMENT, "Cluster ID mismatch: client_cluster_id 42"),
}


@pytest.mark.parametrize("stranger", STRANGERS)
@pytest.mark.parametrize("has_moved", [False, True], ids=["not moved", "moved"])
def test_another_server_has_taken_the_old_address(
    model: Any, monkeypatch: pytest.MonkeyPatch, stranger: str, has_moved: bool
) -> None:
    """PD knows the new address of the store. If there is none, the client's settings do not fit the store."""
    kv = model.client()
    kv.put(b"k", b"1")
    error = STRANGERS[stranger]

    async def channel(address: str, deadline: float) -> Any:
        if address == "store1:20160" and isinstance(error, ConnectFailed):
            raise ConnectionFailed(str(error)) from error
        return await type(model).channel(model, address, deadline)

    async def get_store(store_id: int, deadline: float) -> Store:
        return Store(store_id, f"store{store_id}:{20161 if has_moved else 20160}")

    monkeypatch.setattr(model, "channel", channel)
    monkeypatch.setattr(model, "get_store", get_store)
    kv.core._backend.use_pool(model)
    model.fault = lambda address, name, request: error if address == "store1:20160" else None
    if has_moved:
        assert kv.get(b"k") == b"1"
        kv.put(b"k", b"2")
    else:
        with pytest.raises((ConnectionFailed, ConfigError, UnsupportedByServer)):
            kv.get(b"k")
    assert model.rt.slept == []
