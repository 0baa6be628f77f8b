"""A local cluster in real use: servers are killed and restarted, and all data is kept."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys

import pytest
from typer.testing import CliRunner

import pytikv
from pytikv.cluster import AsyncLocalCluster, ClusterError, LocalCluster, local
from pytikv.cluster.processes import place
from pytikv.cluster.report import report
from tests.support.command_line import app_for
from tests.support.waiting import until_async

pytestmark = pytest.mark.process


@pytest.mark.long
def test_a_cluster_survives_the_loss_of_servers(binaries, home_of_clusters):
    with LocalCluster(3, binaries=str(binaries)) as cluster:
        with pytikv.RawClient.connect(cluster.url, retry_lost_writes=True) as client:
            client.put(b"a", b"1")
            leader = cluster.leader()
            with pytest.raises(ClusterError, match="real TiKV"):
                leader.slow(0.1)
            leader.kill()
            assert leader.state == "killed"
            client.put(b"a", b"2")
            leader.restart()
            assert leader.state == "running"
            cluster.pd.restart()
            cluster.stores[0].pause()
            cluster.stores[1].stop()
            cluster.heal()
            assert [server.state for server in (cluster.pd, *cluster.stores)] == ["running"] * 4
            assert client.get(b"a") == b"2"
        with pytest.raises(ClusterError, match="would remain"):
            cluster.remove_store(cluster.stores[0])
        with pytest.raises(ClusterError, match="the servers are pd, store-1"):
            cluster.server("99")
    assert not list(home_of_clusters.iterdir())
    with pytest.raises(ClusterError, match="is not running"):
        cluster.url  # noqa: B018


@pytest.mark.long
def test_leaders_are_found_while_a_restarted_pd_does_not_know_them(binaries, home_of_clusters):
    def doctor():
        done = in_process("doctor", "--url", cluster.url, "--json")
        return done.returncode, done.stdout

    with LocalCluster(3, binaries=str(binaries), store_config={"log": {"level": "debug"}}) as cluster:
        (cluster.launcher.home.path / "regions are idle").touch()
        cluster.pd.restart()
        (region,) = cluster.launcher.pd("regions")["regions"]
        assert "store_id" not in region["leader"]
        leader = cluster.leader()
        assert "this store was elected leader" in cluster.launcher.log_tail(leader._member)
        assert not [problem for problem in report(cluster.launcher.description).problems if "leader" in problem]
        code, said = doctor()
        assert code < 2, said
        assert "without a leader" not in said
        for store in cluster.stores:
            if store.name != leader.name:
                store.kill()
        cluster.launcher.wait(lambda: "a lease" if "store_id" in cluster.launcher.region(None)["leader"] else None)
        assert "1 region without a leader" in doctor()[1]


@pytest.mark.long
def test_a_copy_runs_beside_its_original_and_commands_do_not_mix_them_up(home_of_clusters):
    with LocalCluster(1, name="shop", tls=True) as cluster, cluster.client() as client:
        client.put(b"k", b"old")
    shutil.copytree(home_of_clusters / "shop", home_of_clusters / "shop-backup")
    with LocalCluster(name="shop") as original, LocalCluster(name="shop-backup") as copy:
        assert copy.name == "shop-backup"
        assert "/shop-backup/tls/" in copy.url
        with original.client() as first, copy.client() as second:
            first.put(b"k", b"new")
            assert second.get(b"k") == b"old"
    assert [json.loads(line)["name"] for line in cli("ps", "--json").stdout.splitlines()] == ["shop", "shop-backup"]
    assert cli("down", "shop", "--delete").stdout == "shop is deleted\n"
    assert [path.name for path in home_of_clusters.iterdir()] == ["shop-backup"]


def test_the_demo_runs_the_binaries_that_it_is_given(tmp_path):
    def said(*words):
        return CliRunner().invoke(app_for("demo"), ["demo", *words]).output

    assert "does not contain both" in " ".join(said("--cluster", "--binaries", str(tmp_path)).split())
    assert "needs --cluster" in said("--binaries")


@pytest.mark.long
def test_three_pds(binaries, home_of_clusters, monkeypatch):
    with LocalCluster(1, binaries=str(binaries), pds=3) as cluster:
        first, second, _ = cluster.pds
        assert cluster.url == "tikv://" + ",".join(pd.address for pd in cluster.pds)
        first.kill()
        with cluster.client() as client:
            client.put(b"a", b"1")
        first.restart()
        assert cluster.launcher.pages.ask(first.address, "/pd/api/v1/members")[0] == 200
        first.pause()
        asked, ask = [], cluster.launcher.pages.ask
        monkeypatch.setattr(
            cluster.launcher.pages, "ask", lambda address, *rest: asked.append(address) or ask(address, *rest)
        )
        assert cluster.leader().name == "store-1"
        assert set(asked) == {second.address}


@pytest.mark.long
def test_heal_starts_stores_once_the_leader_of_several_pds_serves(binaries, home_of_clusters, monkeypatch):
    """A starting TiKV exits if its first request for a timestamp fails."""
    with LocalCluster(1, binaries=str(binaries), pds=3) as cluster:
        launcher, missing = cluster.launcher, {}
        spawn = launcher.spawn

        def record_and_spawn(member):
            if not member.is_pd:
                missing[member.name] = launcher.missing_pd()
            spawn(member)

        monkeypatch.setattr(launcher, "spawn", record_and_spawn)
        for server in (*cluster.pds, *cluster.stores):
            server.kill()
        cluster.heal()
        assert missing == {"store-1": None}


@pytest.mark.long
def test_a_store_deletes_a_replica_whose_group_has_moved_away_completely(home_of_clusters):
    """All members that the replica knows are gone, so nobody tells the replica of its removal."""
    with LocalCluster(6) as cluster:
        launcher, late = cluster.launcher, cluster.leader()

        def holders():
            return {peer["store_id"] for peer in launcher.pd("regions")["regions"][0]["peers"]}

        others = {store.id for store in cluster.stores} - holders()
        late.kill()
        move = {"name": "transfer-region", "region_id": launcher.pd("regions")["regions"][0]["id"]}
        launcher.pd("operators", "POST", move | {"to_store_ids": sorted(others)})
        launcher.wait(lambda: None if holders() == others else "the region has not moved")
        late.restart()
        assert "deleting the replica" in launcher.log_tail(late._member)


@pytest.mark.long
def test_clients_find_out_the_api_version(home_of_clusters, monkeypatch):
    taken = []

    def place_late(members, reserved):
        notes = place(members, reserved)
        # Another program is faster than the store.
        if not taken:
            taken.append(socket.create_server(("127.0.0.1", members[-1].ports[0])))
        return notes

    monkeypatch.setattr(local, "place", place_late)
    with LocalCluster(1, api_version=2, timeout=60) as cluster, taken[0]:
        assert "is taken; store-1 uses" in cluster.notes[0]
        with pytikv.RawClient.connect(cluster.url) as client:
            client.put(b"k", b"raw")
        with pytikv.TransactionClient.connect(cluster.url) as db:
            assert db.snapshot().get(b"k") is None


@pytest.mark.long
def test_a_server_that_fails_ends_the_start_with_its_log(binaries, home_of_clusters):
    configs = {"store_config": {"log": {"level": "fatal"}}}
    with pytest.raises(ClusterError, match="told to fail"):
        LocalCluster(1, binaries=str(binaries), **configs).start()
    assert not list(home_of_clusters.iterdir())


@pytest.mark.long
def test_a_cancelled_start_leaves_nothing_behind(home_of_clusters):
    async def body():
        starting = asyncio.create_task(AsyncLocalCluster(1).__aenter__())
        await until_async(lambda: list(home_of_clusters.glob("*/store-1/log.txt")))
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        assert not list(home_of_clusters.iterdir())

    asyncio.run(body())


@pytest.mark.long
def test_the_asyncio_cluster_has_the_members_of_the_blocking_cluster():
    assert {name for name in dir(LocalCluster()) if not name.startswith("_")} <= set(dir(AsyncLocalCluster()))

    async def body():
        cluster = AsyncLocalCluster(stores=1)
        await cluster.start()
        try:
            assert cluster.notes == []
            assert cluster.server("store-1").id == (await cluster.leader()).id
            assert cluster.server("pd").address == cluster.pd.address
            async with cluster.client(timeout=20) as client:
                await client.put(b"a", b"1")
                assert await client.get(b"a") == b"1"
            assert await cluster.watch() == []
            with pytest.raises(ClusterError, match="both sides"):
                await cluster.partition(cluster.stores, cluster.stores)
            await cluster.server("1").kill()
            assert cluster.stores[0].state == "killed"
        finally:
            await cluster.close()
        with pytest.raises(ClusterError, match="not running"):
            cluster.server("pd")

    asyncio.run(body())


def in_process(*words: str) -> subprocess.CompletedProcess[str]:
    result = CliRunner().invoke(app_for(words[0]), words, catch_exceptions=False)
    return subprocess.CompletedProcess(words, result.exit_code, result.stdout, result.stderr)


def cli(*words: str) -> subprocess.CompletedProcess[str]:
    """Run `pytikv cluster`. Only `up` needs a process, because it handles signals and repeats its command line."""
    if words[0] != "up":
        return in_process("cluster", *words)
    command = [sys.executable, "-m", "pytikv", "cluster", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)


@pytest.mark.long
def test_a_named_cluster_from_the_command_line(binaries, home_of_clusters, tmp_path):
    config = tmp_path / "store.toml"
    config.write_text("log.level = 'warn'")
    up = "up", "shop", "--background", "--port-offset", "7000", "--stores", "1", "--binaries", str(binaries)
    started = cli(*up, "--config-store", str(config))
    assert started.stdout.startswith("ready tikv://127.0.0.1:"), started.stderr
    url = started.stdout.split()[1]
    try:
        assert "already running" in cli(*up).stderr
        with pytikv.RawClient.connect(url) as client:
            client.put(b"a", b"1")
        store_id = json.loads(cli("status", "--json").stdout)["servers"][1]["store_id"]
        assert f"store {store_id} on 127.0.0.1" in cli("logs", f"id:{store_id}").stdout
        assert cli("kill", f"id:{store_id}").stdout == "store-1 is killed\n"
        assert cli("status", "--check").returncode == 1
    finally:
        assert cli("down", "shop").stdout == "shop is stopped\n"
    assert "stopped" in cli("ps").stdout
    assert cli("logs", "pd", "--cluster", "shop").stdout  # also of a stopped cluster
    assert cli(*up).stdout.split()[1] == url
    assert 'level = "warn"' in (home_of_clusters / "shop" / "store-1" / "config.toml").read_text()
    with pytikv.RawClient.connect(url) as client:
        assert client.get(b"a") == b"1"
    assert cli("down", "shop", "--delete").stdout == "shop is deleted\n"
    assert not cli("ps").stdout


@pytest.mark.long
def test_binaries_without_a_folder_are_searched_and_commands_print_json(binaries, tmp_path, monkeypatch):
    up = "up", "--json", "--background", "--port-offset", "7100", "--stores", "1", "--binaries"
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(tmp_path))
        patch.setenv("TIUP_HOME", str(tmp_path))
        assert "tiup install pd tikv" in json.loads(cli(*up).stderr)["error"]["message"]
    monkeypatch.setenv("PATH", str(binaries), prepend=os.pathsep)
    started = json.loads(cli(*up, "--timeout", "90").stdout)
    name = started["cluster"]
    try:
        assert started["ready"].startswith("tikv://127.0.0.1:")
        assert len(json.loads(cli("split", "m", "--json").stdout)["regions"]) == 1
        assert json.loads(cli("kill", "1", "--json").stdout) == {"cluster": name, "result": "store-1 is killed"}
        logged = [json.loads(line) for line in cli("logs", "--json").stdout.splitlines()]
        assert {record["server"] for record in logged} == {"pd", "store-1"}
    finally:
        assert json.loads(cli("down", "--json").stdout) == {"cluster": name, "state": "deleted"}


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--config-store", "--config-pd"])
def test_an_unknown_option_is_named_with_its_file_and_line(home_of_clusters, tmp_path, flag):
    config = tmp_path / "mine.toml"
    config.write_text("# a comment\n[log]\nlevl = 'warn'")
    refused = cli("up", "--json", "--port-offset", "7200", flag, str(config))
    assert f"{config}:3: there is no option 'log.levl'" in json.loads(refused.stderr)["error"]["message"]


@pytest.mark.long
def test_status_lists_simulated_faults(home_of_clusters):
    def problems():
        return json.loads(cli("status", "--json").stdout)["problems"]

    with LocalCluster(2, name="hurt") as cluster:
        first, second = cluster.stores
        first.isolate()
        first.slow(0.25)
        second.fill_disk()
        assert problems()[:3] == [
            "store-1 and store-2 are disconnected",
            "store-1 delays its messages by 0.25 s",
            "store-2 simulates a full disk",
        ]
        cluster.heal()
        assert problems() == []
        second.fill_disk()
    with LocalCluster(name="hurt"):
        assert problems() == []
