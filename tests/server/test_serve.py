"""A server within the test process: configuration, ports, restarts, and a stop that finishes calls."""

import asyncio
import contextlib
import dataclasses
import os
import socket

import pytest

from pytikv.codec.address import split_address
from pytikv.errors import ConfigError, StorageError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import TLS
from pytikv.server import ports
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.serve import MixedDataWarning, ServeConfig, Server
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store_config import StoreServerConfig
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import ConnectFailed, RpcError

ANY = "127.0.0.1:0"


def run(body) -> None:
    async def main():
        rt = AioRuntime()
        try:
            await body(rt)
        finally:
            await rt.close()

    asyncio.run(asyncio.wait_for(main(), 100))


def any_ports(**options) -> ServeConfig:
    return ServeConfig(**{"addr": ANY, "pd_addr": ANY, "status_addr": ANY, **options})


@pytest.mark.parametrize(
    ("text", "parts"),
    [("a:1", ("a", 1)), ("[::1]:2379", ("::1", 2379)), (":0", ("", 0)), ("10.0.0.1:65535", ("10.0.0.1", 65535))],
)
def test_addresses(text, parts):
    assert split_address(text) == parts


@pytest.mark.parametrize("text", ["a", "a:", "a:x", "a:65536", "::1:5", "a:-1", "a:1:2", "a:²"])
def test_bad_addresses(text):
    with pytest.raises(ValueError, match="host:port"):
        split_address(text)


@pytest.mark.parametrize(
    ("options", "word"),
    [
        ({"api_version": "3"}, "api_version"),
        ({"tls": TLS(ca="ca.pem")}, "cert"),
        ({"region_split_keys": 0}, "positive"),
        ({"addr": "nonsense"}, "addr"),
        ({"addr": ":20160"}, "no host"),
        ({"pd_addr": "0.0.0.0:2379"}, "insecure"),
        ({"pd_addr": "[::]:2379"}, "insecure"),
        ({"status_addr": "192.0.2.1:20180"}, "insecure"),
        ({"addr": "example.com:20160"}, "insecure"),
        ({"addr": "0.0.0.0:0", "insecure": True}, "--advertise-host"),
    ],
)
def test_invalid_configurations(options, word):
    with pytest.raises(ConfigError, match=word):
        ServeConfig(**options).check()


def test_valid_configurations():
    ServeConfig().check()
    ServeConfig(addr="localhost:1", pd_addr="127.1.2.3:1", status_addr="[::1]:1").check()
    ServeConfig(addr="0.0.0.0:0", insecure=True, advertise_host="db.example").check()
    ServeConfig(addr="192.0.2.1:1", tls=TLS(ca="a", cert="c", key="k")).check()
    ServeConfig(addr="192.0.2.1:1", tls=TLS(cert="c", key="k"), insecure=True).check()
    ServeConfig(addr="127.0.0.1:1", tls=TLS(cert="c", key="k")).check()


@pytest.mark.parametrize(
    "config",
    [
        ServeConfig(addr="192.0.2.1:1"),
        ServeConfig(status_addr="192.0.2.1:1"),
        PdProcessConfig(client_urls=("https://192.0.2.1:1",)),
        StoreServerConfig(pd=("127.0.0.1:1",), addr="192.0.2.1:1"),
    ],
)
def test_a_public_address_needs_a_ca_for_the_clients(config):
    dataclasses.replace(config, tls=TLS(ca="a", cert="c", key="k")).check()
    with pytest.raises(ConfigError, match=r"admit everyone.*--insecure"):
        dataclasses.replace(config, tls=TLS(cert="c", key="k")).check()


def test_another_port_if_the_default_is_used(monkeypatch):
    async def body(rt):
        with socket.create_server(("127.0.0.1", 0)) as taken:
            number = taken.getsockname()[1]
            monkeypatch.setattr(
                "pytikv.server.store_host._DEFAULT_PORTS", dict.fromkeys(("pd", "store", "status"), number)
            )
            server = Server(rt, ServeConfig())
            await server.start()
            assert len({number, server.ports["pd"].port, server.port, server.ports["status"].port}) == 4
            assert server.url == f"tikv://127.0.0.1:{server.ports['pd'].port}"
            await server.stop()
            for option in ("addr", "pd_addr", "status_addr"):
                busy = Server(rt, any_ports(**{option: f"127.0.0.1:{number}"}))
                with pytest.raises(OSError, match=f"cannot listen on 127.0.0.1:{number}"):
                    await busy.start()
                assert busy.engine is None

    run(body)


def test_identity_and_timestamps_over_restarts(tmp_path):
    path = str(tmp_path / "data")

    async def body(rt):
        seen, last = set(), 0
        for _ in range(3):
            server = Server(rt, any_ports(path=path))
            await server.start()
            pd = server.pd
            seen.add((pd.cluster_id, pd.stores.all()[0].meta.id, pd.regions.search(b"").meta.id))
            assert pd.stores.all()[0].meta.address == f"127.0.0.1:{server.port}"
            ts = pd.get_ts()
            assert ts > last
            last = ts
            await server.stop()
            await server.stop()
        assert len(seen) == 1

    run(body)


def test_one_server_per_directory(tmp_path):
    async def body(rt):
        first = Server(rt, any_ports(path=str(tmp_path)))
        await first.start()
        second = Server(rt, any_ports(path=str(tmp_path)))
        with pytest.raises(StorageError, match=f"in use by (this process|process {os.getpid()})"):
            await second.start()
        await first.stop()
        await second.start()
        await second.stop()

    run(body)


def test_a_path_keeps_its_api_version(tmp_path):
    async def body(rt):
        first = Server(rt, any_ports(path=str(tmp_path), api_version="2"))
        await first.start()
        await first.stop()
        other = Server(rt, any_ports(path=str(tmp_path), api_version="1"))
        with pytest.raises(ConfigError, match="api_version"):
            await other.start()
        same = Server(rt, any_ports(path=str(tmp_path)))
        await same.start()
        assert same.store.api_version is ApiVersion.V2
        await same.stop()

    run(body)


def test_keyspaces_need_no_api_version():
    async def body(rt):
        server = Server(rt, any_ports(keyspaces=("shop",)))
        await server.start()
        assert server.store.api_version is ApiVersion.V2
        await server.stop()

    run(body)


@pytest.mark.parametrize(("api_version", "warnings"), [("1", 1), ("1ttl", 0), ("2", 0)])
def test_a_warning_about_mixed_raw_and_transactional_data(api_version, warnings, caplog):
    metrics = StoreMetrics()
    check = MixedDataWarning(ApiVersion(api_version), metrics)
    # Servers list all commands from the start.
    metrics.messages["kv_prewrite"]
    for command in ("raw_put", "raw_get", "kv_prewrite"):
        check.step()
        assert not caplog.text
        metrics.messages[command].observe(0.001)
    check.step()
    check.step()
    assert caplog.text.count("damage each other") == warnings


def test_nothing_is_served_before_the_server_is_ready(monkeypatch):
    async def body(rt):
        server = Server(rt, any_ports())
        open_pd = server._open_pd
        seen = []

        def look(engine):
            with socket.create_connection(("127.0.0.1", server.ports["pd"].port), 10) as early:
                early.settimeout(10)
                try:
                    seen.append(early.recv(1))
                except ConnectionError:
                    seen.append(b"")
            return open_pd(engine)

        monkeypatch.setattr(server, "_open_pd", look)
        await server.start()
        assert seen == [b""]
        await server.stop()

    run(body)


def test_the_number_of_connections_is_limited(monkeypatch):
    monkeypatch.setattr(ports, "MAX_CONNECTIONS", 3)

    async def body(rt):
        server = Server(rt, any_ports())
        await server.start()
        connections = [await asyncio.open_connection("127.0.0.1", server.ports["pd"].port) for _ in range(3)]
        reader, writer = await asyncio.open_connection("127.0.0.1", server.ports["pd"].port)
        # A reset is also valid.
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""
        writer.close()
        connections[0][1].close()
        for _ in range(100):
            channel = ClientChannel(rt, address="pd")
            try:
                await channel.connect("127.0.0.1", server.ports["pd"].port, rt.now() + 10)
                await channel.unary("/pdpb.PD/GetMembers", b"", deadline=rt.now() + 10)
                break
            except RpcError:
                await asyncio.sleep(0.01)
        else:
            pytest.fail("the place that was given up was never had")
        await channel.close()
        for _, writer in connections:
            writer.close()
        await server.stop()

    run(body)


def test_a_stop_ends_streams_and_rejects_new_requests(tmp_path):
    async def body(rt):
        server = Server(rt, any_ports(path=str(tmp_path), stop_timeout=3600))
        await server.start()
        port = server.ports["pd"].port
        channel = ClientChannel(rt, address="pd")
        await channel.connect("127.0.0.1", port, rt.now() + 10)
        stream = channel.stream("/pdpb.PD/Tso", deadline=None)
        header = pdpb.RequestHeader(cluster_id=server.pd.cluster_id)
        stream.send(pdpb.TsoRequest(header=header, count=1).SerializeToString())
        await stream.recv(rt.now() + 10)
        _, writer = await asyncio.open_connection("127.0.0.1", port)  # a silent client
        # The test hangs if the stop waits for the idle stream or the silent connection.
        await server.stop()
        with pytest.raises(RpcError):
            await stream.recv(rt.now() + 10)
        writer.close()
        late = ClientChannel(rt, address="pd")
        with pytest.raises(ConnectFailed):
            await late.connect("127.0.0.1", port, rt.now() + 10)
        await channel.close()

    run(body)
