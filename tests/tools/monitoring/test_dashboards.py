"""The dashboards match their declaration, are valid for Grafana's own types, and are consistent."""

import importlib.util
import json
import re
import subprocess
import sys
from typing import Any

import pytest

from pytikv.tools.monitoring.board import CLIENT_BOARD, SERVER_BOARD, Board, metric_names
from pytikv.tools.monitoring.starter_files import BOARDS
from tests.support.paths import ROOT

DATA = ROOT / "src" / "pytikv" / "tools" / "monitoring" / "data"
BOTH = pytest.mark.parametrize("board", [CLIENT_BOARD, SERVER_BOARD], ids=lambda board: board.uid)
needs_sdk = pytest.mark.skipif(
    importlib.util.find_spec("grafana_foundation_sdk") is None, reason="grafana-foundation-sdk is not installed"
)


def read(board: Board) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((DATA / f"{board.uid}.json").read_text())
    return found


@pytest.mark.long
@needs_sdk
def test_the_files_are_up_to_date() -> None:
    command = [sys.executable, "tools/gen_dashboards.py", "--check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    assert sorted(path.stem for path in DATA.glob("pytikv-*.json")) == sorted(BOARDS)


@pytest.mark.long
@needs_sdk
@BOTH
def test_grafanas_types_accept_the_dashboard_unchanged(board: Board) -> None:
    from grafana_foundation_sdk.cog import plugins
    from grafana_foundation_sdk.cog.encoder import JSONEncoder
    from grafana_foundation_sdk.models.dashboard import Dashboard

    plugins.register_default_plugins()
    found = read(board)
    assert json.loads(json.dumps(Dashboard.from_json(found), cls=JSONEncoder)) == found


@BOTH
def test_panels_are_complete(board: Board) -> None:
    found = [panel for panel in read(board)["panels"] if panel["type"] != "row"]
    assert [panel["title"] for panel in found] == [panel.title for panel in board.panels]
    assert [[target["expr"] for target in panel["targets"]] for panel in found] == [
        [query.expr for query in panel.queries] for panel in board.panels
    ]
    ids = [panel["id"] for panel in read(board)["panels"]]
    assert len(set(ids)) == len(ids)
    for panel in found:
        assert panel["description"]
        assert panel["gridPos"]["x"] + panel["gridPos"]["w"] <= 24
    names = [variable["name"] for variable in read(board)["templating"]["list"]]
    assert names == ["datasource", "job", "instance", "interval"]


@BOTH
def test_queries_contain_job_instance_and_window(board: Board) -> None:
    for panel in board.panels:
        for query in panel.queries:
            assert metric_names(query.expr), query.expr
            assert "$job" in query.expr and "$instance" in query.expr  # noqa: PT018  # one thought
            assert "rate(" not in query.expr or "[$interval]" in query.expr
            assert set(re.findall(r"\$(\w*)", query.expr)) <= {"job", "instance", "interval"}


@BOTH
def test_labels_are_not_mistaken_for_metrics(board: Board) -> None:
    names = {name for panel in board.panels for query in panel.queries for name in metric_names(query.expr)}
    assert all(name.startswith(("tikv_", "pytikv_", "pd_", "process_", "grpc_server_")) for name in names), names
    assert "grpc_method" not in names
