"""Time and client CPU of the everyday calls of a table on real TiKV, beside SQLAlchemy's ORM on PostgreSQL.

    apt-get install postgresql && pip install sqlalchemy 'psycopg[binary]'
    python benchmarks/beside_sql.py ~/.tiup          # a folder with pd-server and tikv-server; about two minutes

It starts PD, one store and PostgreSQL with their default durability. Each server is behind a proxy, which in the second
half delays every response by 1 ms. Without a folder it starts pytikv's own servers, and only the CPU times compare.
"""

import argparse
import contextlib
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import harness
from harness import Entry, Unavailable, Worker
from on_tikv import about, duration, print_head, print_row

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.rt.fault_proxy import FaultProxy

CALLS = {
    "get": "`get`",
    "get_many": "`get_many` of 100",
    "by": "`by`",
    "page": "`page` of 25 by an index",
    "in_keys": "`in_` of 100 keys",
    "in_unique": "`in_` of 100 unique values",
    "in_index": "`in_` of 20 indexed values",
    "insert": "`insert`",
    "put": "`put`",
    "update": "`update`",
    "update_unique": "`update` of a unique field",
    "three_inserts": "three inserts in `run`",
    "locked": "pessimistic read and `put`",
}
_DELAY_S = 0.001
_TURN_SECONDS = 0.1
_PROBE = 10


def _postgres_programs() -> Path:
    """Return the folder with initdb and pg_ctl. Debian keeps it out of PATH."""
    found = [*sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), reverse=True), shutil.which("initdb")]
    if found[0] is None:
        raise Unavailable("PostgreSQL is not installed")
    return Path(found[0]).parent


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextlib.contextmanager
def postgres(*settings: str) -> Iterator[int]:
    """Run a new PostgreSQL on 127.0.0.1, and yield its port. A setting is `name=value`. Raises Unavailable."""
    # PostgreSQL refuses to run as root.
    programs, port, user = _postgres_programs(), _free_port(), "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:

        def run(program: str, *arguments: str) -> None:
            command = [programs / program, "-D", f"{folder}/data", *arguments]
            done = subprocess.run(command, user=user, cwd=folder, capture_output=True, text=True, check=False)
            if done.returncode:
                raise Unavailable(f"{program} failed: {done.stderr.strip()[-300:]}")

        if user is not None:
            shutil.chown(folder, user)
        run("initdb", "--auth=trust", "--username=bench", "--encoding=UTF8", "--no-sync")
        options = [f"-h 127.0.0.1 -p {port} -k {folder}", *(f"-c {setting}" for setting in settings)]
        run("pg_ctl", "start", "-l", f"{folder}/log", "-o", " ".join(options))
        try:
            yield port
        finally:
            run("pg_ctl", "stop", "-m", "immediate")


def _measured(workers: Sequence[Worker], calls: Sequence[str], turns: int) -> dict[str, list[Entry]]:
    found = {case: [Entry(worker.name, worker, case, _PROBE) for worker in workers] for case in calls}
    # The calls take turns too. One after the other, a burst of load would make a single call look expensive.
    everything = [entry for entries in found.values() for entry in entries]
    harness.interleave(everything, rounds=turns, round_seconds=_TURN_SECONDS)
    return found


def compare(binaries: str | None, calls: Sequence[str], turns: int) -> Iterator[list[str]]:
    """Yield the cells of each call. Raises Unavailable."""
    with contextlib.ExitStack() as stack:
        proxy = stack.enter_context(FaultProxy("127.0.0.1", stack.enter_context(postgres())))
        cluster = stack.enter_context(LocalCluster(1, api_version=1, binaries=binaries, proxies=True, timeout=120))
        sql_url = f"postgresql+psycopg://bench@{proxy.address}/postgres"
        workers = [
            stack.enter_context(contextlib.closing(Worker(name, script, url)))
            for name, script, url in (("ours", "table_calls.py", cluster.url), ("orm", "orm_calls.py", sql_url))
        ]
        print(about({"SQLAlchemy": workers[1].about["version"], "PostgreSQL": _postgres_programs()}))
        near = _measured(workers, calls, turns)
        proxy.delay(_DELAY_S, "down")
        for server in (*cluster.stores, cluster.pd):
            server.delay(_DELAY_S)
        far = _measured(workers, calls, turns)
    for case in calls:
        times = [_pair([entry.seconds for entry in entries[case]]) for entries in (near, far)]
        cpu = [_pair([entry.cpu_seconds for entry in entries[case]]) for entries in (near, far)]
        yield [CALLS[case], *times, *cpu]


def _pair(rounds: Sequence[Sequence[float]]) -> str:
    return " / ".join(duration(statistics.median(seconds)) for seconds in rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="?", help="a folder with pd-server and tikv-server")
    parser.add_argument("--calls", nargs="+", choices=CALLS, default=list(CALLS), help="measure only these calls")
    parser.add_argument("--turns", type=int, default=11, help="turns of each client for each call")
    given = parser.parse_args()
    if given.binaries == "" or given.turns < 1:
        parser.error("give a folder, and at least one turn")
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    rows = list(compare(given.binaries, given.calls, given.turns))
    print_head("time, pytikv / ORM", "with 1 ms on each link", "client CPU, pytikv / ORM", "with 1 ms on each link")
    for cells in rows:
        print_row(cells)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
