"""Compares pytikv with client-go. Both do the same work on the neutral server with two regions, and check the results.

Each row gives the time as a multiple of client-go's, and the CPU time of both clients. With `valgrind` it also gives
pytikv's calls and instructions, which do not depend on the load of the machine.
"""

import contextlib
import dataclasses
import statistics
from collections.abc import Iterator, Sequence

import harness
import instructions
from contest import Contender, Effort, Network
from harness import Unavailable
from report import Line


@dataclasses.dataclass(frozen=True)
class Row:
    """A case of both workers. `sample` operations are enough to estimate its time and to count its cost."""

    title: str
    case: str
    sample: int
    goal: float | None = None
    delay_ms: int = 0
    """If given, the row also runs with a server that delays each response."""
    on_tikv: float | None = None
    """The row's figure on a real TiKV at the commit `_ON_TIKV`. If given, the instructions are compared with then."""

    @property
    def name(self) -> str:
        """The text that `run.py --only` searches."""
        return f"client-go: {self.title}"


ROWS = (
    Row("raw get", "raw_get", 300),
    Row("raw put", "raw_put", 300),
    Row("begin and one get", "get", 100, goal=1.0),
    Row("1PC", "1pc", 100, goal=1.0),
    Row("2PC over two regions", "2pc", 50, goal=1.0),
    Row("1,000 keys in a transaction", "large", 3),
    Row("64 raw gets in flight", "raw_in_flight", 1280),
    Row("64 transactions in flight", "txns_in_flight", 320, goal=1.0, delay_ms=5, on_tikv=1.25),
    Row("raw batch_get of 100 keys", "raw_batch_get", 100, goal=1.0),
    Row("snapshot batch_get of 100 keys", "batch_get", 100),
    Row("raw scan of 100,000 pairs", "raw_scan", 1, goal=0.9),
    Row("snapshot scan of 100,000 pairs", "scan", 1, goal=0.9),
)
SCAN_PAIRS = 100_000
_ON_TIKV = "6c95a557"
OURS = Contender("ours", "ours_like_go.py")
THEIRS = Contender("client-go", "client_go.go")


@contextlib.contextmanager
def network(effort: Effort, arrangement: str, delay_ms: int = 0) -> Iterator[Network]:
    """Run the server and both workers, with the keys written. Raises Unavailable."""
    with (
        harness.neutral_server(arrangement, regions=2, txn=True, delay_ms=delay_ms) as server,
        contextlib.closing(Network(server, [OURS, THEIRS], effort, arrangement)) as net,
    ):
        if net.missing:
            raise Unavailable("; ".join(net.missing.values()))
        net.workers[OURS.name].run("load", SCAN_PAIRS)
        yield net


def measure(effort: Effort, rows: Sequence[Row], versions: dict[str, str]) -> list[Line]:
    """Return the lines of each row: its time on all cores and on one core, and its instructions."""
    try:
        with network(effort, harness.ONE_CORE) as net:
            versions[THEIRS.name] = net.workers[THEIRS.name].about["version"]
            on_one_core = [_time(net, row) for row in rows]
        delayed = [_time_with_delay(effort, row) for row in rows if row.delay_ms]
        with network(effort, harness.ALL_CORES) as net:
            return [*(_time(net, row) for row in rows), *on_one_core, *delayed, *_costs(net.server.url, rows)]
    except Unavailable as error:
        return [Line("client-go", skipped=str(error))]


def _time(net: Network, row: Row) -> Line:
    entries = net.compare((OURS.name, row.case), (THEIRS.name, row.case), probe=row.sample)
    keys = f"{OURS.name}/{row.case}", f"{THEIRS.name}/{row.case}"
    line = net.against(entries, f"{row.title}, times client-go's time", *keys, goal=row.goal, lower=True)
    if not line.skipped:
        line.detail = ", ".join(
            f"{entry.worker.name} {entry.median_us:,.1f} us (CPU {statistics.median(entry.cpu_seconds) * 1e6:,.1f})"
            for entry in entries.values()
        )
    return line


def _time_with_delay(effort: Effort, row: Row) -> Line:
    with network(effort, harness.ALL_CORES, row.delay_ms) as net:
        return _time(net, dataclasses.replace(row, title=f"{row.title}, responses after {row.delay_ms} ms"))


def _costs(url: str, rows: Sequence[Row]) -> list[Line]:
    try:
        costs = instructions.of_cases(harness.ROOT / "src", OURS.script, url, {row.case: row.sample for row in rows})
        gains = [_gain(url, row, costs[row.case], row.on_tikv) for row in rows if row.on_tikv]
    except Unavailable as error:
        return [Line("client-go: pytikv's instructions", skipped=str(error))]
    return [
        Line(f"{row.title}, instructions", value=cost.instructions, detail=f"{cost.calls:,.0f} calls")
        for row, cost in zip(rows, costs.values(), strict=True)
    ] + gains


def _gain(url: str, row: Row, now: instructions.Cost, on_tikv: float) -> Line:
    """Compare a row's instructions with `_ON_TIKV`. The goal assumes that the client is the limit on TiKV."""
    with instructions.source_at(_ON_TIKV) as before:
        then = instructions.of_cases(before, OURS.script, url, {row.case: row.sample})[row.case]
    detail = f"{now.instructions:,.0f} against {then.instructions:,.0f}"
    name = f"{row.title}, instructions against {_ON_TIKV}"
    return Line(name, "times", now.instructions / then.instructions, 1 / on_tikv, detail=detail)
