"""A real Prometheus scrapes the demonstration and its servers: every panel's query and every rule has data.

The demonstration runs as a command, with all features enabled, against `pytikv serve` on RocksDB. Data for the
panels about problems comes from real problems: buyers with conflicts and lock waits, a server that is suspended until
the breaker opens, and an invalid request.
"""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Protocol

import pytest
from typer.testing import CliRunner

import pytikv
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.rt.aio import AioRuntime
from pytikv.testing.server import ServerProcess
from pytikv.tools.cli.app import app
from pytikv.tools.cli.topology import find_stores
from pytikv.tools.demo import dataset
from pytikv.tools.monitoring.board import CLIENT_BOARD, SERVER_BOARD, Board
from pytikv.tools.monitoring.rules import ALERTS, RECORDINGS
from pytikv.wire.errors import RpcError
from tests.support.demo_data import installed
from tests.tools.maintain.faults import TABLES

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not installed(dataset.FLIGHTS), reason="the demonstration's data is not installed"),
]

Samples = Sequence[dict[str, Any]]


class Prometheus(Protocol):
    """The fixture of conftest."""

    def api(self, path: str, **parameters: str) -> Any: ...
    def query(self, expr: str) -> Samples: ...
    def wait_until(self, condition: Callable[[], bool], seconds: float, what: Callable[[], object]) -> None: ...


StartPrometheus = Callable[[Path], Prometheus]

OPTIONS = "rpc_timeout=0.5&breaker.min_calls=3&breaker.window_s=3&retry_budget=on&adaptive_limit=on&hedge_after_ms=20"
# The same kinds of calls, but fewer, so that the process has time to answer scrapes.
LIGHT_DEMO = """
import functools
from pytikv.tools.cli import main
from pytikv.tools.demo import run, traffic
run.DemoPlan = functools.partial(run.DemoPlan, questions=20)
traffic.Traffic.__init__ = functools.partialmethod(traffic.Traffic.__init__, per_second=60)
main()
"""


@contextlib.contextmanager
def demo(url: str) -> Iterator[str]:
    """Run the demonstration in the background, and yield the address of its metrics."""
    command = [sys.executable, "-c", LIGHT_DEMO, "demo", "--url", f"{url}?{OPTIONS}", "--rows", "200"]
    command += ["--buyers", "8", "--seats", "24"]
    process = subprocess.Popen(
        [*command, "--serve-metrics", "0", "--keep", "300"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        env={name: text for name, text in os.environ.items() if not name.startswith("PYTIKV_")},
    )
    assert process.stderr is not None
    try:
        yield metrics_address(process.stderr)
    finally:
        process.kill()
        process.wait()
        process.stderr.close()


@contextlib.contextmanager
def maintainer(url: str, folder: Path) -> Iterator[str]:
    """Run `pytikv maintain` in the background, and yield the address of its metrics."""
    # The command's own collection takes 100 s.
    with pytikv.TransactionClient.connect(url) as db:
        Visibility.of(backend_of(core_of(db))).notice_s = 0.0
        db.gc()
    (folder / "declared.py").write_text(TABLES)
    command = [sys.executable, "-m", "pytikv", "maintain", "--url", url, "--tables", "declared.py", "--metrics", "0"]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield metrics_address(process.stderr)
        finally:
            process.kill()


def metrics_address(said: IO[str]) -> str:
    line = said.readline()
    assert line.startswith("metrics at http://"), line + said.read()
    return line.split("/")[2]


async def send_nonsense(address: str) -> None:
    """Send a request that is not valid protobuf, which the store refuses."""
    rt = AioRuntime()
    pool = ConnectionPool(rt)
    try:
        channel = await pool.channel(address, rt.now() + 5)
        with pytest.raises(RpcError):
            await channel.unary(b"/tikvpb.Tikv/RawChecksum", b"\xff", deadline=rt.now() + 5)
    finally:
        await pool.close()
        await rt.close()


def substitute(expr: str, job: str) -> str:
    """Replace the dashboard's variables, as Grafana does before a query."""
    return expr.replace("$job", job).replace("$instance", ".*").replace("$interval", "1m")


def questions() -> dict[str, str]:
    """Return the queries that must have data: those of all panels, and all recorded series."""

    def of(board: Board, job: str) -> dict[str, str]:
        return {
            f"{board.uid} / {panel.title} / {query.legend}": substitute(query.expr, job)
            for panel in board.panels
            for query in panel.queries
        }

    return of(CLIENT_BOARD, "pytikv") | of(SERVER_BOARD, "tikv|pd") | {rule.name: rule.name for rule in RECORDINGS}


@pytest.mark.long
@pytest.mark.breaks_protocol
def test_every_panel_and_rule_has_data(tmp_path: Path, prometheus: StartPrometheus) -> None:
    with (
        ServerProcess(str(tmp_path / "store")) as server,
        maintainer(server.url, tmp_path) as upkeep,
        demo(server.url) as metrics,
    ):
        # The interval is also the time limit of a scrape, and the demonstration keeps its process busy.
        words = ["init", str(tmp_path), "--target", metrics, "--url", server.url, "--scrape-interval", "2s"]
        words += ["--target", upkeep]
        done = CliRunner().invoke(app, ["monitoring", *words])
        assert done.exit_code == 0, done.stderr
        prom = prometheus(tmp_path)
        prom.wait_until(lambda: len(prom.query("up == 1")) == 4, 60, lambda: prom.api("targets"))
        make_trouble(server, prom)
        left = questions()

        def all_answered() -> bool:
            for name in [name for name, expr in left.items() if prom.query(expr)]:
                del left[name]
            return not left

        prom.wait_until(all_answered, 60, lambda: f"no data: {left}")
        check_rules(prom)
        check_figures(prom)


def make_trouble(server: ServerProcess, prom: Prometheus) -> None:
    asyncio.run(send_nonsense(find_stores(server.url)[0].address))
    # Only the traffic after the demonstration's stages has trace ids.
    prom.wait_until(lambda: bool(trace_ids(prom)), 60, lambda: f"no traffic: {prom.query('up')}")
    server.pause()
    opened = "max(tikv_breaker_transitions_total{to='open'}) > 0"
    prom.wait_until(lambda: bool(prom.query(opened)), 60, lambda: "no breaker opened")
    server.resume()
    closed = "max(tikv_breaker_state) == 0"
    prom.wait_until(lambda: bool(prom.query(closed)), 60, lambda: "the breaker stayed open")


def trace_ids(prom: Prometheus) -> set[str]:
    """Check that exemplars link points of a histogram to traces."""
    found = prom.api("query_exemplars", query="tikv_request_duration_seconds_bucket", start="0", end="9999999999")
    return {one["labels"]["trace_id"] for series in found for one in series["exemplars"]}


def check_rules(prom: Prometheus) -> None:
    """Check that all rules were loaded and can be evaluated."""
    rules = [rule for group in prom.api("rules")["groups"] for rule in group["rules"]]
    assert {rule["name"] for rule in rules} == {rule.name for rule in (*RECORDINGS, *ALERTS)}
    assert [rule for rule in rules if rule["health"] != "ok"] == []


def check_figures(prom: Prometheus) -> None:
    """Check that some values are consistent with each other."""
    # On a busy machine a scrape may exceed its time limit. The target's series are then absent until the next one.
    prom.wait_until(lambda: len(prom.query('up{role="client"} == 1')) == 2, 60, lambda: prom.api("targets"))
    for name in (
        "tikv_lock_wait_seconds_count",
        "tikv_retries_total",
        'tikv_txn_conflicts_total{kind="WriteConflict"}',
        'tikv_rejected_total{reason="open"}',
        'tikv_request_duration_seconds_count{status!="ok"}',
    ):
        prom.wait_until(lambda name=name: bool(prom.query(f"sum({name}) > 0")), 60, lambda name=name: f"{name} is 0")
    # The server may also have served requests that the client had given up. Scrapes are up to 2 s apart,
    # which matters less as the counts grow.
    sent = 'tikv_rpc_duration_seconds_count{rpc="RawGet"}'
    answered = 'tikv_rpc_duration_seconds_count{rpc="RawGet",status="ok"}'
    served = 'tikv_grpc_msg_duration_seconds_count{type="raw_get"}'
    counts: list[float] = []

    def agree() -> bool:
        counts[:] = [float(one["value"][1]) for name in (answered, served, sent) for one in prom.query(f"sum({name})")]
        return len(counts) == 3 and counts[0] < 1.2 * counts[1] and counts[1] < 1.2 * counts[2]

    prom.wait_until(agree, 60, lambda: f"answered, served, sent: {counts}")
