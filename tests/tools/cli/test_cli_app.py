"""The whole application: help, errors, exit codes, the missing extra."""

import json
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pytikv import errors
from pytikv.server.config import ServeConfig
from pytikv.tools.cli import failures
from pytikv.tools.cli.output import bars
from tests.support.command_line import on_disk

Run = Callable[..., Any]
COMMANDS = [
    *("serve", "get", "put", "delete", "scan", "import", "export", "regions", "stores", "demo", "bench", "config"),
    *("txn", "mvcc", "gc"),
]


def pytikv(*words: str, **options: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "pytikv", *words], capture_output=True, text=True, timeout=60, check=False, **options
    )


@pytest.mark.long
def test_help_names_all_commands(run: Run) -> None:
    out = run("--help").out
    assert all(command in out for command in COMMANDS)
    # This also prints the help. The exit code depends on the version of click.
    assert run().code in (0, 2)


@pytest.mark.long
def test_version(run: Run) -> None:
    assert run("--version").out.startswith("pytikv ")


@pytest.mark.long
def test_no_server_at_the_address(run: Run) -> None:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    target = f"tikv://127.0.0.1:{port}?timeout=0.3"
    done = run("get", "k", "--url", target)
    assert (done.code, done.out) == (3, "")
    assert done.err.startswith("error: ")
    assert done.err.count("\n") == 1
    assert str(port) in done.err
    assert "pytikv serve" in done.err
    record = json.loads(run("get", "k", "--url", target, "--json").err)["error"]
    assert record["code"] in ("ConnectionFailed", "DeadlineExceeded")
    assert record["outcome"] == "not_applied"
    assert record["retryable"] is True


@pytest.mark.parametrize(
    "target", ["nonsense://x", "tikv://", "tikv://h:1?timeot=5", "embedded://", "tikv://h:99999", "tikv://h?timeout=x"]
)
def test_bad_target(run: Run, target: str) -> None:
    done = run("get", "k", "--url", target)
    assert (done.code, done.out) == (2, "")
    assert done.err.startswith("error: ")
    assert done.err.count("\n") == 1


@pytest.mark.long
def test_unknown_command_and_option_are_usage_errors(run: Run) -> None:
    assert run("gte", "k").code == 2
    assert run("get").code == 2
    assert run("get", "k", "--jsn").code == 2


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (errors.ConnectionFailed("no"), 3, "error: no; start a server"),
        (errors.ConnectionFailed("does the port require TLS?"), 3, "error: does the port require TLS?\n"),
        (errors.DeadlineExceeded("late."), 3, "error: late; try again"),
        (errors.DeadlineExceeded("late", outcome=errors.Outcome.UNDETERMINED), 4, "error: late; the write may"),
        (errors.StorageError("two\nlines"), 1, "error: two\n  lines\n"),
        (errors.ServerError(""), 1, "error: ServerError\n"),
        (PermissionError(13, "denied", "f"), 1, "error: f: denied\n"),
    ],
)
def test_errors_have_no_traceback(error: Exception, code: int, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert failures.fail(error, as_json=False) == code
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith(text)
    assert err.count("\n") - err.count("\n  ") == 1


@pytest.mark.parametrize(("words", "extra"), [([], "cli"), (["demo"], "demo")])
def test_missing_extra_is_one_line(tmp_path: Path, words: list[str], extra: str) -> None:
    (tmp_path / "typer.py").write_text("raise ModuleNotFoundError(\"No module named 'typer'\", name='typer')\n")
    code = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); from pytikv.tools.cli import main; main()"
    done = subprocess.run([sys.executable, "-c", code, *words], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == f'error: the command line needs typer: run pip install "pytikv[{extra}]"\n'


@pytest.mark.long
def test_real_process_and_no_traceback(tmp_path: Path) -> None:
    url = f"embedded://{tmp_path}/store"
    assert pytikv("put", "k", "é", "--url", url).returncode == 0
    done = pytikv("get", "k", "--url", url)
    assert (done.returncode, done.stdout, done.stderr) == (0, "\\xc3\\xa9\n", "")
    done = pytikv("get", "k", "--url", f"embedded://{tmp_path}/store/nowhere\x01/x?sync=maybe")
    assert done.returncode == 2
    assert "Traceback" not in done.stderr


@pytest.mark.long
def test_a_real_process_can_load_every_command() -> None:
    done = pytikv("--help")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.long
@on_disk
def test_closed_output_pipe(run: Run, url: str) -> None:
    rows = "key,value\n" + "".join(f"k{n:06},{'v' * 1000}\n" for n in range(500))
    assert run("import", "-", "--format", "csv", stdin=rows).code == 0
    with subprocess.Popen(
        [sys.executable, "-m", "pytikv", "scan", "--limit", "0", "--url", url],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline().startswith("k000000")
        process.stdout.close()
        assert process.wait(timeout=30) == 141
        assert process.stderr.read() == ""


def test_defaults_of_serve_match_the_server(run: Run) -> None:
    out = run("serve", "--help").out
    defaults = ServeConfig()
    assert f"[default: {defaults.region_split_keys}]" in out
    assert f"[default: {defaults.region_split_size_bytes}]" in out


def test_config(run: Run) -> None:
    done = run("config", "--url", "tikv://pd1/shop?timeout=2.5", env={"PYTIKV_RPC_TIMEOUT": "1"})
    assert "timeout\t2.5\tset" in done.out
    assert "rpc_timeout\t1.0\tset" in done.out
    record = run("config", "--url", "tikv://pd1/shop?ca=x.pem", "--json").json()
    assert record["target"] == "tikv://pd1:2379/shop"
    assert record["options"]["keyspace"] == "shop"
    assert record["options"]["tls"] == {"ca": "x.pem", "cert": None, "key": None}


def test_config_shows_each_option_once_with_its_safe_default(run: Run) -> None:
    values = [line.split("\t")[:2] for line in run("config", "show").out.splitlines()]
    records = run("config", "show", "--json").json()["options"]
    assert sorted(name for name, _ in values) == sorted(records)
    safe = {"strict": True, "isolation": "serializable", "atomic": True, "retry_lost_writes": False}
    assert {name: records[name]["value"] for name in safe} == safe
    changed = run("config", "show", "--json", env={"PYTIKV_STRICT": "0"}).json()["options"]
    assert {name: one["value"] for name, one in changed.items() if one != records[name]} == {"strict": False}


def test_bars() -> None:
    assert bars([("a", 8, "x"), ("bb", 1, "y"), ("c", 0, "z")], width=4) == [" a ████ x", "bb ▌    y", " c      z"]
    assert bars([]) == []
    assert bars([("a", 1000, ""), ("b", 1, "")], width=4)[1].startswith("b ▏")


@on_disk
def test_embedded_store_is_one_store_and_one_region(run: Run, url: str) -> None:
    run("put", "k", "v")
    (store,) = run("stores", "--json").json_lines()
    assert (store["address"], store["state"]) == (url, "Up")
    assert run("regions").out == "1\t-inf\t+inf\t1\t1\t1.1\n"
