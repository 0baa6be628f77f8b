"""Clients and tools reach a cluster that advertises names which this machine does not know."""

import asyncio
import contextlib
import json
import socket
import tomllib

import pytest
import yaml
from typer.testing import CliRunner

import pytikv
from pytikv.cluster.binaries import find_binaries
from pytikv.cluster.members import merged, store_settings
from pytikv.settings.documents import to_toml
from pytikv.testing.server import ServerProcess
from pytikv.tools.cli.app import app
from tests.support.kube.certificates import Authority
from tests.support.namespaces import NoNamespaces, network
from tests.support.older_tikv import KEYSPACES
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.waiting import error_at_timeout, until


@pytest.fixture(autouse=True)
def no_names(monkeypatch):
    """No name is known here, and no name server is asked."""
    real = socket.getaddrinfo

    def resolve(host, *arguments, **options):
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


def command(*words):
    done = CliRunner().invoke(app, [*words, "--json"])
    assert done.stdout, done.output
    return json.loads(done.stdout)


def use_every_connection(url):
    with pytikv.TransactionClient.connect(url) as db:
        with db.watch(prefix=b"order") as changes:
            with db.begin() as txn:
                txn.put(b"order_1", b"paid")
            assert next(iter(changes)).value == b"paid"
        with pytikv.RawClient.connect(db) as kv:
            kv.put(b"k", b"v")

    async def read():
        async with pytikv.AsyncRawClient.connect(url) as kv:
            return await kv.get(b"k")

    assert asyncio.run(read()) == b"v"
    assert CliRunner().invoke(app, ["keyspace", "create", "shop", "--url", url]).exit_code == 0


def checks_of_doctor(url):
    return {check["check"]: check for check in command("doctor", "--url", url)["checks"]}


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A server with TLS that calls itself `inside`. Yields the ports of PD and the store, and the TLS options."""
    folder, authority = tmp_path_factory.mktemp("served"), Authority()
    cert, key = authority.issue("server", ["inside"]).write(folder, "server")
    (folder / "ca.crt").write_bytes(authority.pem)
    pd, store = free_port(), free_port()
    ports = ["--pd-addr", f"127.0.0.1:{pd}", "--addr", f"127.0.0.1:{store}", "--advertise-host", "inside"]
    feed = ["--cdc-min-ts-interval", "0.05"]
    with ServerProcess(None, *ports, *feed, "--cert", str(cert), "--key", str(key), api_version="2"):
        yield pd, store, f"ca={folder / 'ca.crt'}"


@pytest.mark.long
def test_every_connection_is_mapped(served):
    pd, _, tls = served
    use_every_connection(f"tikv://inside:{pd}?{tls}&addresses=*=127.0.0.1")


@pytest.mark.long
def test_the_tools_are_mapped(served, tmp_path):
    pd, _, tls = served
    url = f"tikv://inside:{pd}?{tls}&addresses=inside=127.0.0.1"
    checks = checks_of_doctor(url)
    assert [checks[name]["severity"] for name in ("endpoints", "hotspots")] == ["ok", "ok"]
    assert checks["tls"]["findings"]
    assert "heartbeat_seconds" in command("heat", "--url", url)
    command("monitoring", "init", str(tmp_path), "--url", url)
    assert "inside" not in (tmp_path / "prometheus.yml").read_text()


def test_tls_verifies_the_advertised_name(served):
    pd, _, tls = served
    url = f"tikv://other:{pd}?{tls}&addresses=*=127.0.0.1"
    rejected = r"certificate was rejected.*'other'"
    error_at_timeout(lambda timeout: pytikv.RawClient.connect(url, timeout=timeout), 1, match=rejected)


def test_the_error_names_the_entry_to_add(served):
    pd, store, tls = served
    url = f"tikv://inside:{pd}?{tls}&api_version=2"
    with pytikv.RawClient.connect(url, addresses={f"inside:{pd}": "127.0.0.1"}) as kv:
        wanted = f"set addresses=inside:{store}=HOST:PORT in the URL"
        error_at_timeout(lambda timeout: kv.with_options(timeout=timeout).get(b"k"), 0.5, match=wanted)


def test_the_error_names_a_mapping_that_leads_nowhere():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with pytest.raises(pytikv.ConnectionFailed, match=f"pd0:2379: .*addresses maps it to {address}"):
            pytikv.RawClient.connect("tikv://pd0?timeout=0.2", addresses={"pd0:2379": address})
        with pytest.raises(pytikv.ConnectionFailed) as caught:
            pytikv.RawClient.connect(f"tikv://{address}?timeout=0.2")
        assert "addresses" not in str(caught.value)


@pytest.mark.long
def test_a_port_forward_takes_no_other_mapping():
    with pytest.raises(pytikv.ConfigError, match="remove one of them"):
        pytikv.RawClient.connect("k8s://shop/orders?port_forward=1&addresses=*=127.0.0.1")


def start_compose(stack, folder, binaries):
    """Run the commands of the guide's Compose file in a network of their own. Return the published ports."""
    compose = yaml.safe_load((ROOT / "docs/examples/docker/compose.yaml").read_text())
    services = {name: service for name, service in compose["services"].items() if "image" in service}
    programs = find_binaries(binaries)
    ports = [int(entry.rpartition(":")[2]) for one in services.values() for entry in one["ports"]]
    try:
        inside = stack.enter_context(network(folder, list(services), ports))
    except NoNamespaces as error:
        pytest.skip(f"this machine does not allow network namespaces: {error}")
    settings = merged(store_settings(programs, "1", {}), tomllib.loads(compose["configs"]["tikv"]["content"]))
    settings["raftstore"]["pd-heartbeat-tick-interval"] = "7s"
    (folder / "tikv.toml").write_text(to_toml(settings))
    for name, service in services.items():
        program = programs.pd if service["image"].startswith("pingcap/pd:") else programs.store
        words = [word.replace("=/", f"={folder}/") for word in service["command"]]
        inside.start([*program, *words], folder / f"{name}.log")
    return inside.published


def serves(url):
    with contextlib.suppress(pytikv.TikvError), pytikv.RawClient.connect(url, timeout=5, api_version=2) as kv:
        return kv.get(b"k") is None
    return False


@pytest.mark.real_server
@pytest.mark.long(on_tikv=True)
@pytest.mark.timeout(300)
@pytest.mark.needs(KEYSPACES)
def test_the_compose_file_of_the_guide(real_binaries, tmp_path):
    with contextlib.ExitStack() as stack:
        ports = start_compose(stack, tmp_path, real_binaries)
        hosts = {2379: "pd0", 20160: "tikv0", 20180: "tikv0"}
        mapping = ",".join(f"{hosts[port]}:{port}=127.0.0.1:{outside}" for port, outside in ports.items())
        plain = f"tikv://127.0.0.1:{ports[2379]}"
        url = f"{plain}?addresses={mapping}"
        until(lambda: serves(url), 120)
        with (
            pytikv.RawClient.connect(plain, timeout=5) as kv,
            pytest.raises(pytikv.TikvError, match="set addresses=tikv0:20160=HOST:PORT"),
        ):
            kv.get(b"k")
        use_every_connection(url)
        assert checks_of_doctor(url)["endpoints"]["severity"] == "ok"
        # Only the store's status port knows this interval.
        assert command("heat", "--url", url)["heartbeat_seconds"] == 7
