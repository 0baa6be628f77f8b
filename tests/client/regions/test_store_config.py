"""Clients ask a store for its API version and use that version.

The error for another version names the store's version.
"""

import asyncio
from typing import Any

import pytest

import pytikv
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.regions.store_config import Storage, StoreConfigs, agreed_version
from pytikv.client.regions.stores import StoreCache
from pytikv.errors import ConfigError, ConnectionFailed, TikvError, UnsupportedByServer
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig
from pytikv.testing.sim import World
from pytikv.testing.sim_network import Link
from pytikv.types import Store
from tests.simulation.fleet import URL, Fleet, store_name

REFUSAL = "Api version in request does not match with TiKV storage, cmd: raw_get, storage: {}, request: V1ttl"
"""The message of TiKV 5.4 to 9.0."""


class Stores:
    """PD and the stores. `answers` has the response or the error of each address."""

    def __init__(self, answers: dict[str, Any], **more: Any) -> None:
        self.answers = answers
        self.metas = [Store(i, address, **more) for i, address in enumerate(answers, 1)]
        self.asked: list[str] = []

    async def get_store(self, store_id: int, deadline: float) -> Store | None:
        return next((meta for meta in self.metas if meta.id == store_id), None)

    async def channel(self, address: str, deadline: float) -> Any:
        self.asked.append(address)
        answer = self.answers[address]
        if isinstance(answer, TikvError):
            raise answer

        class Channel:
            async def unary(self, path: bytes, request: bytes, *, deadline: float) -> bytes:
                asked = kvrpcpb.RawGetRequest.FromString(request)
                assert (path, asked.context.api_version, asked.key) == (b"/tikvpb.Tikv/RawGet", kvrpcpb.V1TTL, b"")
                return answer.SerializeToString()

        return Channel()

    def configs(self, rt: Any) -> StoreConfigs:
        cache = StoreCache(rt, self, self)
        for meta in self.metas:
            cache.put(meta)
        return StoreConfigs(rt, cache, self)

    def ask(self, method: Any = StoreConfigs.find_version) -> Storage | None:
        with World(1) as world:
            rt = world.process("main")
            return world.run(method(self.configs(rt), rt.now() + 5))


def refuses(version: str) -> kvrpcpb.RawGetResponse:
    return kvrpcpb.RawGetResponse(error=REFUSAL.format(version))


NO_REGION = kvrpcpb.RawGetResponse(region_error=errorpb.Error(region_not_found=errorpb.RegionNotFound()))
"""The response of a TiKV that does not know API versions."""


@pytest.mark.parametrize("version", list(Storage))
def test_a_store_names_its_version(version: Storage) -> None:
    assert Stores({"a:1": refuses(version.value)}).ask() is version


def test_the_first_response_of_a_store_is_used() -> None:
    answers = {"a:1": ConnectionFailed("refused"), "b:1": NO_REGION, "c:1": refuses("V2"), "d:1": refuses("V2")}
    stores = Stores(answers)
    assert stores.ask() is Storage.V2
    assert stores.asked == ["a:1", "b:1", "c:1"]


@pytest.mark.parametrize("more", [{"state": 2}, {"labels": (("engine", "tiflash"),)}])
def test_no_store_responds(more: dict[str, Any]) -> None:
    assert Stores({"a:1": NO_REGION}).ask() is None
    stores = Stores({"a:1": refuses("V2")}, **more)
    assert stores.ask() is None
    assert stores.asked == []


def test_a_busy_store_is_worth_asking_again_but_an_old_store_is_not() -> None:
    busy = kvrpcpb.RawGetResponse(region_error=errorpb.Error(server_is_busy=errorpb.ServerIsBusy()))
    for answers in ({}, {"a:1": busy}, {"a:1": busy, "b:1": ConnectionFailed("refused")}):
        with pytest.raises(ConnectionFailed, match="no store has reported its API version"):
            Stores(answers).ask(StoreConfigs.ask_stores)
    assert Stores({"a:1": NO_REGION, "b:1": ConnectionFailed("refused")}).ask(StoreConfigs.ask_stores) is None


def test_agreed_versions() -> None:
    none, one, two = ClientConfig(), ClientConfig(api_version=1), ClientConfig(api_version=2)
    for config, found, version in [
        (none, None, 1), (one, None, 1), (two, None, 2), (none, Storage.V2, 2), (none, Storage.V1TTL, 1),
        (one, Storage.V1, 1), (two, Storage.V2, 2),
    ]:  # fmt: skip
        assert agreed_version(found, config, is_raw=True) == version
    with pytest.raises(ConfigError, match=r"\?api_version=2"):
        agreed_version(Storage.V2, one, is_raw=True)
    with pytest.raises(ConfigError, match=r"\?api_version=1"):
        agreed_version(Storage.V1TTL, two, is_raw=True)
    with pytest.raises(ConfigError, match=r"no keyspaces.*'shop'"):
        agreed_version(Storage.V1, two.replace(keyspace="shop"), is_raw=True)
    with pytest.raises(ConfigError, match="raw data only"):
        agreed_version(Storage.V1TTL, none, is_raw=False)


def test_ttl_is_known_or_declared(model) -> None:
    rt = model.rt
    stores = Stores({"a:1": refuses("V1ttl"), "b:1": refuses("V1"), "c:1": NO_REGION, "d:1": ConnectionFailed("gone")})
    configs, until = stores.configs(rt), rt.now() + 5
    for _ in range(2):
        rt.run(configs.require_ttl(1, None, until))
        with pytest.raises(UnsupportedByServer):
            rt.run(configs.require_ttl(2, None, until))
    assert stores.asked == ["a:1", "b:1"]
    with pytest.raises(UnsupportedByServer):
        rt.run(configs.require_ttl(1, False, until))
    for store_id, kind, text in [(3, ConfigError, "ttl=True"), (4, ConnectionFailed, "gone"), (9, TikvError, "left")]:
        with pytest.raises(kind, match=text):
            rt.run(configs.require_ttl(store_id, None, until))
        rt.run(configs.require_ttl(store_id, True, until))


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("down", [1, 2], ids=["old leader", "follower"])
@pytest.mark.parametrize("mode", ["1", "1ttl"])
def test_only_the_store_that_gets_the_request_decides(mode: str, down: int, is_silent: bool) -> None:
    with World(1) as world:
        fleet = Fleet(world, api_version=mode)
        fleet.start()
        has_ttl, names = mode == "1ttl", []

        async def note(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
            names.append(rpc.name)
            return await proceed(rpc)

        async def main() -> None:
            async with await AsyncRawClient._open(world.process("main"), URL, {"interceptors": note}) as kv:
                await kv.put(b"n", b"1", ttl=100 if has_ttl else None)
                kv._backend._cluster.store_configs._known.clear()
                fleet.crash(down, silent=is_silent)
                if down == 1:
                    fleet.lead(b"n", 3)
                if has_ttl:
                    assert await kv.get_ttl(b"n") > 80
                assert await kv.increment(b"n") == 2
                assert not has_ttl or await kv.get_ttl(b"n") > 80

        world.run(main())
        assert ("RawGetKeyTTL" in names) is has_ttl


@pytest.mark.parametrize("mode", ["1", "1ttl", "2"])
def test_clients_adopt_the_version_of_the_stores(serving, mode: str) -> None:
    async def main(url: str) -> None:
        async with await pytikv.AsyncRawClient.connect(url) as kv:
            assert kv.config.api_version == int(mode[0])
            assert await kv.get(b"k") == b"v"

    with serving(mode) as server:
        with pytikv.RawClient.connect(server.url) as kv:
            assert kv.config.api_version == int(mode[0])
            kv.put(b"k", b"v")
            assert kv.with_options(timeout=100).get(b"k") == b"v"
        asyncio.run(main(server.url))
        if mode != "1ttl":
            with pytikv.TransactionClient.connect(server.url) as db:
                assert db.config.api_version == int(mode)
                db.run(lambda txn: txn.put(b"k", b"v"))


@pytest.mark.parametrize(("mode", "wrong"), [("1", 2), ("1ttl", 2), ("2", 1)])
def test_a_store_that_refuses_the_version(serving, monkeypatch: pytest.MonkeyPatch, mode: str, wrong: int) -> None:
    # The stores do not name their version.
    async def unknown(*_: object) -> None:
        pass

    hint = rf"\?api_version={mode[0]}"
    with serving(mode) as server:
        with pytest.raises(ConfigError, match=hint):
            pytikv.RawClient.connect(server.url, api_version=wrong)
        monkeypatch.setattr(StoreConfigs, "ask_stores", unknown)
        with pytikv.RawClient.connect(server.url, api_version=wrong) as kv:
            for work in (
                lambda: kv.get(b"k"),
                lambda: kv.put(b"k", b"v"),
                lambda: kv.batch_get([b"a", b"b"]),
                lambda: list(kv.scan()),
                lambda: kv.compare_and_swap(b"k", None, b"v"),
                lambda: kv.delete_range(b"a", b"b"),
            ):
                with pytest.raises(ConfigError, match=hint):
                    work()


@pytest.mark.parametrize("silent", [(), (1,), (1, 2, 3)])
def test_stores_without_a_status_port(silent: tuple[int, ...]) -> None:
    """The client asks through the stores' normal ports.

    A store that does not respond delays connecting by half a second.
    """
    with World(1) as world:
        fleet = Fleet(world, api_version="2")
        fleet.start()
        for number in silent:
            fleet.trouble(number).is_silent = True
        rt = world.process("main")

        async def main() -> None:
            began = rt.now()
            async with await AsyncRawClient._open(rt, URL, {}) as kv:
                assert kv.config.api_version == (1 if len(silent) == 3 else 2)
                assert rt.now() - began < (5.1 if len(silent) == 3 else 0.1 + 0.5 * len(silent))

        world.run(main())


def test_very_busy_stores_have_time_to_respond() -> None:
    with World(1) as world:
        fleet = Fleet(world, api_version="2")
        fleet.start()
        rt = world.process("main")
        for number in fleet.numbers:
            world.network.set_link(Link(0.5, 0.5), "main", store_name(number))

        async def main() -> None:
            async with await AsyncRawClient._open(rt, URL, {}) as kv:
                assert kv.config.api_version == 2

        world.run(main())
