"""The comparison with client-go is fair: in each row, both workers send the same commands and get right results."""

import shutil
import subprocess
import sys

import pytest

import pytikv
from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(900),  # on a new machine, Go first downloads and compiles client-go
    pytest.mark.skipif(shutil.which("go") is None, reason="no Go toolchain to build client-go with"),
]

# The number of pages and of large prewrites is each client's choice. Secondary keys are committed in the background.
COMMANDS = {
    "raw_get": {"RawGet": 2},
    "raw_put": {"RawPut": 2},
    "get": {"KvGet": 2, "KvPrewrite": 0},
    "1pc": {"KvPrewrite": 2, "KvCommit": 0},
    "txns_in_flight": {"KvPrewrite": 2, "KvCommit": 0},
    "raw_batch_get": {"RawBatchGet": 2},
    "batch_get": {"KvBatchGet": 2},
    "raw_scan": {},
    "scan": {},
    "2pc": {"KvPrewrite": 4},
    "large": {},
}
# These cases make one call, because two calls of pytikv may share a request.
ONE_CALL = {
    "raw_in_flight": {"RawGet": 1},
    "raw_puts_in_flight": {"RawPut": 1},
    "reads_in_flight": {"KvGet": 1, "KvPrewrite": 0},
    "writes_in_flight": {"KvGet": 0, "KvPrewrite": 1, "KvCommit": 0},
    "runs_in_flight": {"KvGet": 0, "KvPrewrite": 1, "KvCommit": 0},
    "updates_in_flight": {"KvGet": 1, "KvPrewrite": 1, "KvCommit": 0},
}


@pytest.fixture(autouse=True)
def unoptimized_builds(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests measure nothing. With the flags of `make interop`, Go need not compile client-go a second time."""
    flags = "'-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w'"
    monkeypatch.setenv("GOFLAGS", flags, prepend=" ")


@pytest.mark.sim
@pytest.mark.long
def test_both_workers_do_the_same_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT / "benchmarks"))
    import client_go_measures
    import contest
    import harness

    assert {row.case for row in client_go_measures.ROWS} <= {*COMMANDS, *ONE_CALL}
    with client_go_measures.network(contest.QUICK, harness.ALL_CORES) as net:
        for case, expected in (COMMANDS | ONE_CALL).items():
            for worker in net.workers.values():
                net.server.requests()
                worker.run(case, 1 if case in ONE_CALL else 2)
                requests = net.server.requests()
                assert {kind: requests.get(kind, 0) for kind in expected} == expected, (worker.name, case)


@pytest.mark.sim
@pytest.mark.long
def test_the_benchmark_for_tikv_runs_on_a_url_and_deletes_its_keys(new_place) -> None:
    url = new_place("served v1").url
    command = [sys.executable, ROOT / "benchmarks" / "on_tikv.py", url, "--turns=1", "--rounds=1", "--rows=1000"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "| transaction of 1 key |" in done.stdout
    assert "| `db.put`, 64 in flight, 100 regions |" in done.stdout
    assert "| `update`, 64 in flight, deadline and metrics |" in done.stdout
    assert "| `restore --table --as`, rows |" in done.stdout
    assert "| raw get |" not in done.stdout
    with pytikv.TransactionClient.connect(url) as db:
        assert [list(db.snapshot().scan_prefix(prefix, limit=1)) for prefix in (b"bench_", b"\x02bench_")] == [[], []]
