"""The parts of a local cluster: commands and ports of the servers, when they are ready, and stored descriptions."""

import dataclasses
import errno
import json
import os
import select
import shutil
import signal
import ssl
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import pytikv
from pytikv.cluster import ClusterError, LocalCluster
from pytikv.cluster.binaries import find_binaries
from pytikv.cluster.certificates import write_certificates
from pytikv.cluster.control import Control, command
from pytikv.cluster.faults import Faults
from pytikv.cluster.home import ClusterFile, Home, choosing_ports, clusters, running_cluster
from pytikv.cluster.launcher import Launcher
from pytikv.cluster.members import Member, Programs, pd_command, pd_settings, store_command, store_settings
from pytikv.cluster.processes import choose_ports, place, reserved_ports
from pytikv.cluster.readiness import can_catch_up, leader_of, missing_replicas, missing_stores
from pytikv.cluster.report import Pages
from pytikv.cluster.running import _signals
from pytikv.errors import ConfigError
from pytikv.rt.own_command import own_command
from pytikv.settings.url import parse_target
from tests.support.waiting import until

PD = Member("pd", "127.0.0.1:2379", "127.0.0.1:2380")
STORE = Member("store-1", "127.0.0.1:20160", "127.0.0.1:20180")
REAL = Programs(("pd-server",), ("tikv-server",), are_real=True)


# --- commands and configuration ---------------------------------------------------------------------------------------


def test_commands_are_those_of_the_real_servers():
    second = Member("pd-2", "127.0.0.1:2381", "127.0.0.1:2382")
    words = pd_command(REAL, PD, [PD, second], "/d", is_encrypted=False)
    assert words[words.index("--initial-cluster") + 1] == "pd=http://127.0.0.1:2380,pd-2=http://127.0.0.1:2382"
    assert words[words.index("--data-dir") + 1] == "/d/data"
    words = store_command(REAL, STORE, [PD, second], "/d")
    assert words[words.index("--pd") + 1] == "127.0.0.1:2379,127.0.0.1:2381"
    assert "https://127.0.0.1:2379" in pd_command(Programs(), PD, [PD], "/d", is_encrypted=True)


@pytest.mark.parametrize(
    ("answer", "is_retryable"),
    [("[PD:apiutil:ErrRedirect]redirect failed", True), ("[PD:region:ErrRegionNotFound]region 9 not found", False)],
)
def test_a_pd_that_cannot_reach_its_leader_is_asked_again(answer, is_retryable, monkeypatch):
    monkeypatch.setattr(Pages, "ask", lambda *_: (500, answer))
    with pytest.raises(ClusterError, match="PD:") as caught:
        Pages().pd([PD.address], "regions")
    assert caught.value.retryable == is_retryable


def test_configuration_fits_a_laptop():
    assert pd_settings(REAL, 5, {})["replication"] == {"max-replicas": 3}
    assert pd_settings(Programs(), 1, {}) == {"replication": {"max-replicas": 1}}
    assert store_settings(REAL, "2", {})["storage"]["block-cache"] == {"capacity": "128MB"}
    assert store_settings(Programs(), "1ttl", {}) == {"storage": {"api-version": 1, "enable-ttl": True}}
    with pytest.raises(ConfigError, match="one of 1, 1ttl, 2"):
        store_settings(Programs(), "3", {})


def test_real_servers_are_found(binaries, tmp_path, monkeypatch):
    assert find_binaries(str(binaries)).pd == (str(binaries / "pd-server"),)
    monkeypatch.setenv("PATH", "")
    monkeypatch.setenv("TIUP_HOME", str(tmp_path / "tiup"))
    with pytest.raises(ClusterError, match="tiup install pd tikv"):
        find_binaries()
    for version, parts in (("v8.5.0", ("pd", "tikv")), ("v8.10.0", ("pd", "tikv")), ("v9.0.0", ("tikv",))):
        for part in parts:
            folder = tmp_path / "tiup" / "components" / part / version
            folder.mkdir(parents=True)
            (folder / f"{part}-server").symlink_to(binaries / f"{part}-server")
    assert "v8.10.0" in find_binaries().store[0]
    monkeypatch.setenv("PATH", str(binaries))
    assert find_binaries().store == (str(binaries / "tikv-server"),)
    with pytest.raises(ClusterError, match="does not contain both"):
        find_binaries(str(tmp_path))


def test_a_copy_of_a_cluster_without_a_name_is_kept(home_of_clusters):
    home = Home.claim(None)
    home.write(ClusterFile(home.path.name, True, members=[PD]))
    shutil.copytree(home.path, home_of_clusters / "saved")
    home.delete()
    copy = Home.claim("saved")
    assert copy.read() == ClusterFile("saved", False, members=[PD])
    copy.release()


# --- ports ------------------------------------------------------------------------------------------------------------


def test_a_port_that_is_taken_is_replaced():
    chosen = choose_ports([2379, 2380, 2380, None], {2379}, lambda port: True)
    assert chosen[1] == 2380
    assert len({2379, *chosen}) == 5
    with pytest.raises(ClusterError, match="no free port"):
        choose_ports([2379], set(), lambda port: False)


def test_ports_of_stopped_servers_stay_reserved():
    first, second = Home.claim("first"), Home.claim("second")
    first.write(ClusterFile("first", False, members=[dataclasses.replace(PD, address="127.0.0.1:23790")]))
    member = Member("pd", "127.0.0.1:23790", "127.0.0.1:0")
    with choosing_ports():
        (note,) = place([member], reserved_ports(second))
    assert note == f"port 23790 is taken; pd uses {member.address.rpartition(':')[2]}"
    first.release()
    assert 23790 not in reserved_ports(second)
    second.release()


# --- readiness --------------------------------------------------------------------------------------------------------


def test_a_region_keeps_its_leader_while_real_pd_moves_its_only_replica():
    peers = [{"store_id": 1, "role_name": "DemotingVoter"}, {"store_id": 2, "role_name": "IncomingVoter"}]
    assert leader_of({"peers": peers, "leader": {"store_id": 1}}, running={1, 2}) == 1


def page(state: str = "Up", start: int = 100) -> dict:
    store = {"id": 1, "address": STORE.address, "state_name": state, "start_timestamp": start}
    return {"count": 1, "stores": [{"store": store, "status": {}}]}


@pytest.mark.parametrize(
    ("stores", "word"),
    [
        ({"count": 0, "stores": None}, "not joined"),
        (page("Disconnected"), "Disconnected"),
        (page(start=99), "since its start"),
        (page(), None),
    ],
)
def test_what_a_store_lacks(stores, word):
    why = missing_stores([STORE], stores, {STORE.name: 100.9})
    assert why is None if word is None else word in why


def region(*stores: int, leader: int = 0, **more) -> dict:
    peers = [{"id": store, "store_id": store, "role_name": "Voter"} for store in stores]
    return {"id": 7, "peers": peers, "leader": {"store_id": leader} if leader else {}, **more}


@pytest.mark.parametrize(
    ("shown", "word"),
    [
        (None, "no region"),
        (region(1, 2, leader=1), "2 of 3"),
        (region(1, 2, 3), "no leader"),
        (region(1, 2, 9, leader=9), "no leader"),
        # A majority of the region's stores is down, so waiting would not help.
        (region(1, 8, 9, leader=8), None),
        (region(1, 2, 3, leader=1, pending_peers=[{"store_id": 2}]), "behind"),
        (region(1, 2, 9, leader=1, pending_peers=[{"store_id": 9}]), None),
        (region(1, 2, 3, leader=1), None),
    ],
)
def test_what_a_region_lacks(shown, word):
    regions = {"regions": None if shown is None else [shown]}
    why = missing_replicas(regions, 3, {1, 2, 3})
    assert why is None if word is None else word in why


@pytest.mark.parametrize(
    ("cut", "shown", "word"),
    [
        ([(1, 2), (1, 3)], region(1, 2, 3, leader=2, pending_peers=[{"store_id": 1}]), None),
        ([(1, 2), (1, 3)], region(1, 2, 3, leader=1), "no leader"),  # until the other two have elected one
        ([(1, 2)], region(1, 2, 3, leader=3, pending_peers=[{"store_id": 1}]), "behind"),
        ([(1, 2), (1, 3), (2, 3)], region(1, 2, 3), None),
    ],
)
def test_a_replica_that_is_cut_off_need_not_catch_up(cut, shown, word):
    regions, pairs = {"regions": [shown]}, {frozenset(pair) for pair in cut}
    why = missing_replicas(regions, 3, {1, 2, 3}, pairs)
    assert why is None if word is None else word in why
    assert can_catch_up(1, regions, {1, 2, 3}, pairs) is (len(cut) == 1)
    assert can_catch_up(4, regions, {1, 2, 3}, pairs)  # it has no replica


# --- faults -----------------------------------------------------------------------------------------------------------


def test_each_store_hears_its_own_faults():
    ids, faults = {"a": 1, "b": 4, "c": 5}, Faults()
    faults.separate(["a"], ["a", "b", "c"])
    faults.latency_s["b"] = 0.05
    faults.full.add("c")
    assert faults.of("a", ids) == {"isolate": [4, 5]}
    assert faults.of("b", ids) == {"isolate": [1], "latency_ms": 50}
    assert faults.of("c", ids) == {"isolate": [1], "disk_full": True}
    faults.forget("a")
    assert faults.of("c", ids) == {"disk_full": True}
    faults.clear()
    assert faults.of("c", ids) == {}


# --- certificates -----------------------------------------------------------------------------------------------------


def test_certificates_are_made_once_and_named_in_the_url(tmp_path):
    folder = str(tmp_path / "tls")
    write_certificates(folder)
    key = Path(folder, "key.pem")
    made = key.read_bytes()
    write_certificates(folder)
    assert key.read_bytes() == made
    assert key.stat().st_mode & 0o77 == 0
    target = parse_target(ClusterFile("shop", False, certificates=folder, members=[PD]).url)
    assert target.endpoints == ("127.0.0.1:2379",)
    assert target.query["key"] == str(key)
    context = ssl.create_default_context(cafile=f"{folder}/ca.pem")
    context.load_cert_chain(f"{folder}/cert.pem", key)


# --- directories ------------------------------------------------------------------------------------------------------


def test_a_name_is_claimed_once_and_its_cluster_found():
    home = Home.claim("shop")
    home.write(ClusterFile("shop", False, members=[PD, STORE]))
    with pytest.raises(ClusterError, match="already running"):
        Home.claim("shop")
    assert running_cluster(None)[1].url == "tikv://127.0.0.1:2379"
    home.release()
    with pytest.raises(ClusterError, match="shop is not running"):
        running_cluster("shop")
    assert [description.name for _, description in clusters()] == ["shop"]
    with pytest.raises(ClusterError, match="letters"):
        Home.claim("../shop")


def test_what_a_crash_left_is_cleared():
    home = Home.claim(None)
    home.write(ClusterFile(home.path.name, True))
    (home.member("store-1") / "data").mkdir()
    home.release()  # as after a crash
    assert not clusters()
    again = Home.claim(None)
    assert again.path == home.path
    assert [entry.name for entry in again.path.iterdir()] == ["lock"]
    again.delete()
    assert not again.path.exists()


def test_a_full_disk_stops_no_running_cluster(monkeypatch):
    def fsync(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    home, description = Home.claim("shop"), ClusterFile("shop", False, members=[dataclasses.replace(PD)])
    monkeypatch.setattr(os, "fsync", fsync)
    launcher = Launcher(home, description, Programs(), ({}, {}), 1.0)
    launcher.mark(description.members[0], "exited")
    launcher.processes.close()
    home.release()
    with pytest.raises(ClusterError, match=r"cannot write .*cluster\.json"):
        LocalCluster(name="shop").start()
    Home.claim("shop").release()


def test_a_name_never_takes_over_what_a_crash_left():
    for _ in range(2):
        homes = [Home.claim(None), Home.claim(None)]
        for home in homes:
            home.write(ClusterFile(home.path.name, True))
            home.release()  # as after a crash
        named = Home.claim("cluster-2")
        # Otherwise the cluster's data would be deleted when it stops.
        assert named.read() is None
        named.release()
    Home.claim(None).delete()
    assert [path.name for path in named.path.parent.iterdir()] == ["cluster-2"]


def test_a_crashed_launcher_gets_no_commands(tmp_path):
    crashed = ClusterFile("shop", False, launcher=1, control=str(tmp_path / "control"), members=[PD, STORE])
    home = Home.claim("shop")
    home.write(crashed)
    description = LocalCluster(name="shop")._describe(home)
    assert (description.launcher, description.control) == (os.getpid(), "")
    home.release()


def test_a_named_cluster_keeps_its_description():
    home = Home.claim("shop")
    home.write(ClusterFile("shop", False, api_version="2", members=[PD, STORE]))
    home.release()
    with pytest.raises(ClusterError, match="has stores 1, not 3"):
        LocalCluster(3, name="shop").start()
    with pytest.raises(ClusterError, match="has api_version 2, not 1"):
        LocalCluster(name="shop", api_version=1).start()


@pytest.mark.parametrize(("options", "word"), [({"stores": 0}, "stores must be 1"), ({"pds": 0}, "pds must be 1")])
def test_bad_numbers(options, word):
    with pytest.raises(ClusterError, match=word):
        LocalCluster(**options)


def test_pytikvs_own_pd_has_no_peers(home_of_clusters):
    with pytest.raises(ClusterError, match="single member"):
        LocalCluster(pds=3).start()


# --- commands to a running launcher -----------------------------------------------------------------------------------


def test_commands_reach_the_launcher_and_errors_come_back(tmp_path):
    def handle(wanted):
        if wanted["command"] == "kill":
            return wanted["server"]
        raise ClusterError("no such command")

    # The path is longer than a Unix socket's address may be.
    control = Control(tmp_path / ("d" * 90), handle)
    answers = []

    def ask():
        answers.append(command(control.path, {"command": "kill", "server": "2"}))
        try:
            command(control.path, {"command": "x"})
        except ClusterError as error:
            answers.append(str(error))

    asking = threading.Thread(target=ask)
    asking.start()
    for _ in range(2):
        control.serve(10)
    asking.join()
    control.close()
    assert answers == ["2", "no such command"]
    assert not os.path.exists(control.path)
    with pytest.raises(ClusterError, match="does not answer"):
        command(control.path, {})
    with pytest.raises(ClusterError, match="Python program"):
        command("", {})


# --- processes --------------------------------------------------------------------------------------------------------

LAUNCHER = """
import os, signal, sys, time
from pathlib import Path
from pytikv.cluster.home import Home
from pytikv.cluster.processes import Processes
home, processes = Home.claim("shop"), Processes()
pids = [processes.start(name, ["sleep", "1000"], Path(sys.argv[1])) for name in "ab"]
processes.signal("b", signal.SIGSTOP)
child = os.fork()
if child:
    print(child, *pids, flush=True)
    if sys.argv[2] == "close":
        processes.close()
        home.release()
    if sys.argv[2] != "kill":
        del processes, home
        print("closed", flush=True)
time.sleep(1000)
"""


@pytest.mark.long
@pytest.mark.parametrize("end", ["close", "forget", "kill"])
def test_nothing_outlives_a_launcher_but_its_forked_child(tmp_path, end):
    command = [sys.executable, "-c", LAUNCHER, str(tmp_path / "log"), end]
    # The pipe is unbuffered, because `select` does not see buffers.
    with subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0) as launcher:
        child, *pids = [int(word) for word in launcher.stdout.readline().split()]
        try:
            if end == "kill":
                assert all(runs(pid) for pid in pids)
                launcher.kill()
            else:
                assert select.select([launcher.stdout], [], [], 60)[0], "the launcher waits for its child"
            until(lambda: not any(map(runs, pids)), 60)
            assert runs(child)
            Home.claim("shop").release()
        finally:
            launcher.kill()
            os.kill(child, signal.SIGKILL)


@pytest.mark.long
def test_a_development_server_ends_with_the_program_that_started_it():
    text = "from pytikv.testing.server import ServerProcess as S; s = S(); s.start(); print(s.pid, flush=True); input()"
    command = [sys.executable, "-c", text]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        pid = int(program.stdout.readline())
        assert runs(pid)
        program.kill()
    until(lambda: not runs(pid), 60)


@pytest.mark.long
def test_modules_in_the_current_directory_do_not_replace_pythons(tmp_path, monkeypatch):
    (tmp_path / "queue.py").write_text("raise SystemExit('this is not the queue of Python')")
    monkeypatch.chdir(tmp_path)
    found = subprocess.run([*own_command(), "--version"], capture_output=True, text=True, check=False)
    assert found.stdout.startswith("pytikv "), found.stderr
    monkeypatch.chdir(Path(pytikv.__file__).parents[1])
    assert "-P" not in own_command()


@pytest.mark.parametrize("is_ignored", [False, True])
def test_nohup_keeps_a_cluster_running(is_ignored):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN if is_ignored else signal.SIG_DFL)
    try:
        with _signals():
            assert (signal.getsignal(signal.SIGHUP) is signal.SIG_IGN) is is_ignored
    finally:
        signal.signal(signal.SIGHUP, before)


def runs(pid: int) -> bool:
    """Return whether a process runs. A zombie does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


def test_the_description_is_json_that_others_may_read():
    home = Home.claim("shop")
    home.write(ClusterFile("shop", False, members=[PD]))
    record = json.loads((home.path / "cluster.json").read_text())
    assert record["members"][0]["address"] == PD.address
    (home.path / "cluster.json").write_text(json.dumps(record | {"format": 2}))
    with pytest.raises(ClusterError, match="written by a pytikv newer than"):
        home.read()
    home.release()


@pytest.mark.parametrize("text", ['{"format": 1, "name": "x", "of": "later"}', '{"format": 2}', "{", "[]", ""])
def test_one_unreadable_description_stops_no_other_cluster(text, home_of_clusters):
    for name in ("cluster-1", "shop"):
        (home_of_clusters / name).mkdir(parents=True)
        (home_of_clusters / name / "cluster.json").write_text(text)
    assert not clusters()
    new = Home.claim(None)
    assert new.path.name == "cluster-2"
    assert (home_of_clusters / "cluster-1" / "cluster.json").read_text() == text, (
        "unreadable descriptions must not be deleted"
    )
    new.delete()
    with pytest.raises(ClusterError, match=r"shop.cluster\.json"):
        LocalCluster(name="shop").start()
