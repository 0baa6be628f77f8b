"""What depends on the operating system: paths, file locks, pipes, encodings and Ctrl-C. `make windows` runs it too."""

import asyncio
import os
import re
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from unittest import mock

import pytest

import pytikv
from pytikv._support import files
from pytikv._support.daemon_threads import map_in_daemons
from pytikv._support.signals import longest_block_s
from pytikv.backup.job import Job
from pytikv.cluster import ClusterError, LocalCluster
from pytikv.cluster.binaries import find_binaries
from pytikv.errors import ConfigError, StorageError
from pytikv.files.raw_export import exported_file
from pytikv.model.formats.sources.folders import folder_files
from pytikv.model.migrations.files import read_text
from pytikv.observe import metrics
from pytikv.observe.metrics.serving import MetricsServer
from pytikv.rt import aio_timers, interruptible, sockets
from pytikv.rt.aio import AioRuntime
from pytikv.rt.clock import monotonic
from pytikv.settings.url import parse_target
from pytikv.testing import ServerProcess
from pytikv.tools.cli.project import split_spec
from tests.support.command_line import run, url
from tests.support.serving import Serving
from tests.support.windows import IS_WINDOWS, press_ctrl_c

pytestmark = [pytest.mark.python_version, pytest.mark.windows]

__all__ = ["run", "url"]

windows_only = pytest.mark.skipif(not IS_WINDOWS, reason="a rule of Windows")
TEXT = "Zoë 東京 🙂"
PATIENCE_S = 100

WRITER = """
import itertools, sys, pytikv
db = pytikv.connect(sys.argv[1])
for number in itertools.count():
    with db.begin() as txn:
        txn.put(b"%09d" % number, b"a\\r\\n\\x1a")
    print(number, flush=True)
"""

TABLES = """
from dataclasses import dataclass
from pytikv.model import Table

@dataclass
class User:
    id: int
    name: str

users = Table("user", User, key="id")
"""

MIGRATION = '''
from pytikv.model.migrations import Backfill

parent = None
NOTE = """two
lines"""


def fill(row):
    return {"note": NOTE + \\
        "."}


before = [Backfill("user", fill)]
'''


def command(*words: str) -> list[str]:
    return [sys.executable, "-m", "pytikv", *words]


# --- stores on disk ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["with spaces", TEXT])
def test_each_form_of_a_path_opens_the_same_store(tmp_path, name):
    path = tmp_path / name
    forms = [str(path), path.as_posix(), path.as_uri().removeprefix("file://")]
    for number, form in enumerate(forms):
        with pytikv.RawClient.connect(f"embedded://{form}") as kv:
            assert len(list(kv.scan())) == number
            kv.put(b"%d" % number, b"v")
    assert os.listdir(tmp_path) == [name]
    assert re.fullmatch(rb"MANIFEST-\d+ \d+ \d+\n", (path / "pytikv.manifest").read_bytes())
    assert re.fullmatch(rb"\d{20}\n", (path / "pytikv.durable").read_bytes())


@pytest.mark.parametrize("path", [r"C:\data", "c:/data", r".\data", r"\\host\share"])
def test_a_windows_path_is_not_taken_for_a_host(path):
    with pytest.raises(ConfigError, match="the URL is a path"):
        parse_target(path)


@pytest.mark.long
@pytest.mark.process
def test_a_second_process_is_refused_and_a_kill_loses_no_commit(tmp_path):
    target = f"embedded://{tmp_path / 'store'}"
    with subprocess.Popen([sys.executable, "-c", WRITER, target], stdout=subprocess.PIPE) as writer:
        try:
            lines = [writer.stdout.readline() for _ in range(50)]
            with pytest.raises(StorageError, match=r"in use by process \d+"):
                pytikv.connect(target)
        finally:
            writer.kill()
        lines += writer.stdout.readlines()
    with pytikv.connect(target) as db, db.begin() as txn:
        assert dict(txn.scan()).items() >= {b"%09d" % int(line): b"a\r\n\x1a" for line in lines}.items()


@windows_only
def test_a_file_is_replaced_after_its_reader_has_closed_it(tmp_path, monkeypatch):
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_bytes(b"old")
    new.write_bytes(b"new")
    with old.open("rb") as reader:
        monkeypatch.setattr(time, "sleep", lambda _: reader.close())
        files.replace(new, old)
        assert reader.closed
    assert old.read_bytes() == b"new"


@windows_only
def test_an_open_file_that_cannot_be_replaced_is_named_with_advice(tmp_path, monkeypatch):
    path = tmp_path / "out.csv"
    path.write_bytes(b"old")
    monkeypatch.setattr(files, "_REPLACE_PAUSES_S", ())
    advised = pytest.raises(PermissionError, match=r"has the file open, close it.*out\.csv'")
    with path.open("rb"), advised, exported_file(path):
        pass
    assert os.listdir(tmp_path) == ["out.csv"]


def test_the_files_of_a_folder_have_one_order_on_all_systems(tmp_path):
    for name in ("a.csv", "B.csv", "c.csv"):
        (tmp_path / name).write_bytes(b"id\n1\n")
    assert [file.name for file in folder_files(tmp_path)] == ["B.csv", "a.csv", "c.csv"]


def test_a_migration_keeps_its_digests_with_crlf(tmp_path):
    path = tmp_path / "0002_fill.py"
    [with_lf], [with_crlf] = (read_text(path, MIGRATION.replace("\n", end)).steps for end in ("\n", "\r\n"))
    assert with_lf.content() == with_crlf.content()


# --- commands ---------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.process
def test_arguments_and_pipes_carry_any_text(tmp_path):
    (tmp_path / "matches the star").touch()

    def output(*words: str, stdin: str = "") -> bytes:
        options = {"input": stdin.encode(), "capture_output": True, "cwd": tmp_path}
        done = subprocess.run(command(*words, "--url", server.url), **options)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    with Serving("2") as server:
        output("put", "*", TEXT)
        assert output("shell", stdin=f"print({TEXT!r})") == f"{TEXT}\n".encode()
        output("txn", "-", stdin=f"put key '{TEXT}'{os.linesep}")
        with pytikv.RawClient.connect(server.url) as kv:
            assert kv.get(b"*") == TEXT.encode()
        with pytikv.connect(server.url) as db, db.begin() as txn:
            assert txn.get(b"key") == TEXT.encode()


@pytest.mark.long
@pytest.mark.process
def test_a_quoted_word_passes_through_the_shell():
    word = r"embedded://C:\my data\shop?api_version=2&sync=true"
    line = " ".join(map(files.shell_word, [sys.executable, "-c", "import sys; print(sys.argv[1:])", word]))
    assert subprocess.check_output(line, shell=True, input="", text=True).strip() == str([word])


@pytest.mark.long
@pytest.mark.process
def test_a_command_ends_silently_if_its_reader_is_gone():
    with Serving("2") as server, pytikv.RawClient.connect(server.url) as kv:
        kv.batch_put({b"%05d" % number: b"v" * 1000 for number in range(2000)})
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command("scan", "--url", server.url), **pipes) as scan:
            scan.stdout.readline()
            scan.stdout.close()
            assert scan.stderr.read() == b""
    assert scan.returncode == 141


@pytest.mark.long
@pytest.mark.process
def test_a_server_stops_in_order_and_keeps_its_data(tmp_path, monkeypatch):
    # Under Wine on a busy machine, the imports alone can take a minute.
    monkeypatch.setattr("pytikv.testing.server._START_SECONDS", 300)
    with ServerProcess(str(tmp_path / "a store")) as server:
        with server.client() as kv:
            kv.put(b"k", b"v")
        server.restart(kill=True)
        with server.client() as kv:
            assert kv.get(b"k") == b"v"
        if IS_WINDOWS:
            with pytest.raises(RuntimeError, match="needs Linux or macOS"):
                server.pause()
        server.heal()
        assert server.stop() == 0


def test_metrics_are_not_served_on_a_port_that_is_in_use(request):
    # The server installs the metrics, which would make the clients of all later tests observed.
    request.addfinalizer(metrics.uninstall)
    with MetricsServer() as first, pytest.raises(ConfigError, match="cannot be served"):
        MetricsServer(first.port)


@pytest.mark.long
@pytest.mark.process
def test_a_table_passes_through_a_load_an_export_and_a_backup(tmp_path):
    (tmp_path / "tables.py").write_text(TABLES, "utf-8")
    rows = f"id,name\r\n1,{TEXT}\r\n2,b\r\n".encode()
    (tmp_path / "in.csv").write_bytes(rows)
    restored = f"embedded://{tmp_path / 'restored store'}?api_version=2"

    def succeed(*words: str) -> None:
        done = subprocess.run(command(*words), cwd=tmp_path, capture_output=True)
        assert done.returncode == 0, done.stderr.decode()

    with Serving("2") as server:
        succeed("table", "load", "user", "in.csv", "--tables", "tables.py", "--processes", "1", "--url", server.url)
        succeed("backup", str(tmp_path / "a backup"), "--url", server.url)
    succeed("restore", (tmp_path / "a backup").as_uri(), "--url", restored)
    succeed("table", "export", "user", "out.csv", "--tables", "tables.py", "--url", restored)
    assert (tmp_path / "out.csv").read_bytes().splitlines() == rows.splitlines()
    assert not [path for path in tmp_path.rglob("*") if re.search(r'[<>:"|?*\\]|[. ]$', path.name)]


@windows_only
def test_local_clusters_are_refused(run):
    with pytest.raises(ClusterError, match="need Linux or macOS"), LocalCluster():
        pass
    with pytest.raises(ClusterError, match="need Linux or macOS"):
        find_binaries()
    for word in ("up", "ps", "status", "down"):
        done = run("cluster", word)
        assert done.code != 0
        assert "need Linux or macOS" in done.err


# --- waits ------------------------------------------------------------------------------------------------------------


def test_ctrl_c_ends_the_wait_for_a_silent_server():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        accepted = []

        def interrupt() -> None:
            accepted.append(silent.accept()[0])
            accepted[0].recv(1)
            press_ctrl_c()

        thread = threading.Thread(target=interrupt)
        thread.start()
        with pytest.raises(KeyboardInterrupt):
            pytikv.connect(f"tikv://127.0.0.1:{silent.getsockname()[1]}", timeout=1000, connect_timeout=1000)
        thread.join()
        accepted[0].close()


def test_ctrl_c_ends_the_wait_for_threads():
    is_interrupted = threading.Event()
    ended_in_time = []

    def hang(_: int) -> None:
        press_ctrl_c()
        ended_in_time.append(is_interrupted.wait(PATIENCE_S))

    with pytest.raises(KeyboardInterrupt):
        map_in_daemons(hang, [0], 1)
    assert ended_in_time == []
    is_interrupted.set()


@windows_only
@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda: interruptible.wait(threading.Event().wait, PATIENCE_S), id="event"),
        pytest.param(lambda: interruptible.wait_for_all([Future()], PATIENCE_S), id="future"),
        pytest.param(lambda: Job(1, 1, None).advance("raw", 1, PATIENCE_S), id="rate limit of a backup"),
    ],
)
def test_ctrl_c_ends_a_wait_for_a_lock(wait, monkeypatch):
    waits, block, timeouts = threading.Event(), threading.Condition.wait, []

    def press() -> None:
        waits.wait()
        press_ctrl_c()

    def note_and_block(condition: threading.Condition, timeout: float | None = None) -> bool:
        if threading.current_thread() is threading.main_thread():
            timeouts.append(timeout)
            waits.set()
        return block(condition, timeout)

    thread = threading.Thread(target=press)
    thread.start()
    monkeypatch.setattr(threading.Condition, "wait", note_and_block)
    with pytest.raises(KeyboardInterrupt):
        wait()
    thread.join()
    assert max(timeouts) <= longest_block_s()


def test_a_wait_in_slices_keeps_its_timeout_and_its_result(monkeypatch):
    slices = []
    monkeypatch.setattr(interruptible, "longest_block_s", lambda: 2)
    monkeypatch.setattr(interruptible, "monotonic", lambda: sum(slices))
    assert not interruptible.wait(lambda seconds: bool(slices.append(seconds)), 5)
    assert slices == [2, 2, 1]
    assert interruptible.wait(lambda seconds: slices.append(seconds) or len(slices) == 5)
    assert slices[3:] == [2, 2]


def test_large_values_pass_through_sockets_that_never_block(monkeypatch):
    """Windows and macOS have only such sockets."""
    monkeypatch.setattr(sockets, "_MAY_BLOCK", False)
    value = bytes(range(256)) * 16_000
    with Serving("2") as server, pytikv.RawClient.connect(server.url) as kv:
        kv.put(b"k", value)
        assert kv.get(b"k") == value


def test_a_timer_does_not_fire_early_on_a_coarse_clock(monkeypatch):
    monkeypatch.setattr(aio_timers, "_TICK_S", 0.05)

    async def slept_s() -> float:
        loop = asyncio.get_running_loop()
        loop._clock_resolution = 0.05
        loop.call_soon(int)
        began = monotonic()
        await aio_timers.sleep(0.03)
        return monotonic() - began

    assert asyncio.run(slept_s()) >= 0.029


def test_a_listener_outlives_clients_that_reset_their_connections():
    async def reset_and_connect() -> None:
        rt, accepted = AioRuntime(asyncio.get_running_loop()), asyncio.Event()
        protocol = mock.Mock(data_received=lambda data: accepted.set())
        listener = await rt.listen("127.0.0.1", 0, lambda: protocol)
        for _ in range(3):
            with socket.create_connection(("127.0.0.1", listener.port)) as leaving:
                sockets.reset_on_close(leaving)
        with socket.create_connection(("127.0.0.1", listener.port)) as staying:
            staying.sendall(b"x")
            await asyncio.wait_for(accepted.wait(), PATIENCE_S)
        await listener.close()
        await rt.close()

    asyncio.run(reset_and_connect())


@pytest.mark.parametrize("module", [r"C:\app\tables.py", "c:/app/tables.py", "t", "shop.tables"])
def test_a_drive_letter_does_not_end_the_module_of_tables(module):
    assert split_spec(module) == (module, "")
    assert split_spec(f"{module}:users") == (module, "users")
