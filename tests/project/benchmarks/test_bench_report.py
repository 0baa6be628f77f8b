"""Parts of the benchmarks: the report, the frame of the bare-socket measurement, and the workers' protocol."""

import importlib.util
import json
import struct
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from pytikv.proto import kvrpcpb_pb2, tikvpb_pb2
from tests.support.paths import ROOT

BENCHMARKS = ROOT / "benchmarks"


def load(path: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(str(path.parent))
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, name, module)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def report(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    return load(BENCHMARKS / "report.py", "report", monkeypatch)


def test_how_far_a_goal_is_missed(report: ModuleType) -> None:
    assert report.Line("get", "x", 1.6, 1.6).missed_by == 0
    assert report.Line("get", "x", 2.0, 1.6).missed_by == pytest.approx(0.25)
    assert report.Line("rate", "/s", 20.0, 15.0, lower_is_better=False).missed_by == 0
    assert report.Line("rate", "/s", 10.0, 15.0, lower_is_better=False).missed_by == pytest.approx(0.5)
    assert report.Line("get", goal=1.6, skipped="no Go toolchain").missed_by is None


def test_the_report_is_written_as_json_and_as_a_table(report: ModuleType, tmp_path: Path) -> None:
    about = {"commit": "abc", "machine": {"cpu": "x", "cores": 2}, "versions": {"tikv-python": "0.1.1"}}
    page = report.save(tmp_path, "day-abc", about, [report.Line("get", "x", 2.0, load=0.1)])
    assert "| get |" in page.read_text()
    saved = json.loads((tmp_path / "day-abc.json").read_text())
    assert saved["lines"][0]["value"] == 2.0


def test_the_floor_sends_one_well_formed_raw_get(monkeypatch: pytest.MonkeyPatch) -> None:
    floor = load(BENCHMARKS / "workers" / "floor.py", "floor", monkeypatch)
    frame = floor.get_frame(b"key")
    length, kind, flags = int.from_bytes(frame[:3], "big"), frame[3], frame[4]
    assert (length, kind, flags) == (len(frame) - 9, 0, 0)
    compressed, size = struct.unpack(">BI", frame[9:14])
    assert (compressed, size) == (0, length - 5)
    batch = tikvpb_pb2.BatchCommandsRequest.FromString(frame[14:])
    assert list(batch.request_ids) == [1]
    (request,) = batch.requests
    assert request.RawGet.key == b"key"
    context = kvrpcpb_pb2.Context.FromString(request.RawGet.context.SerializeToString())
    assert (context.region_id, context.peer.store_id) == (1_000_000_000, 1)


WORKER = """
import loop
loop.serve({"work": lambda n: None, "timed": lambda n: 2.5, "fail": lambda n: 1 // 0}, version="1")
"""


def test_a_worker_responds_to_rounds_and_failures_line_by_line() -> None:
    rounds = [{"case": "work", "n": 10}, {"case": "timed", "n": 1}, {"case": "fail", "n": 1}]
    done = subprocess.run(
        [sys.executable, "-c", f"import sys; sys.path.insert(0, {str(BENCHMARKS / 'workers')!r})\n{WORKER}"],
        input="".join(json.dumps(r) + "\n" for r in rounds),
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    about, work, timed, fail = (json.loads(line) for line in done.stdout.splitlines())
    assert about == {"ready": True, "cases": ["work", "timed", "fail"], "version": "1"}
    assert work["n"] == 10
    assert timed["seconds"] == 2.5
    assert "ZeroDivisionError" in fail["error"]
