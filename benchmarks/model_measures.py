"""The measures of tables with typed records. The goals were set before the first measurement.

Over the network, the neutral server is used, and ratios are taken within one run. Written rows have two indexes, rows
that are only read have none.
"""

import contextlib

import harness
import instructions
from contest import Contender, Effort, Network
from harness import Unavailable
from report import Line

_TABLES = Contender("tables", "tables.py")
_COUNTED = 10
_ENCODE_GOAL_US = 1.5

_RELEASE = "90dfce7f"
"""Version 0.6.0."""
_NO_SLOWER = 1.02
_READS = {
    "whole": ("whole table of six fields, a row", 10_000, _NO_SLOWER),
    "by_index": ("query by a value of an index, a row", 2_000, _NO_SLOWER),
    "by_range": ("query by a range of an index, a row", 2_000, _NO_SLOWER),
    "page": ("page of 25 rows by an index", 30, None),
    "page_of_entries": ("page of 25 rows from the index only", 30, None),
}
"""The cases of `workers/table_reads.py`: name, counted operations, and the goal as a multiple of `_RELEASE`."""
_PAGE_GOAL_CALLS = 1200


def measure(effort: Effort) -> list[Line]:
    """Reads and writes of rows over the network, requests of an insert, keys as bytes, and queries."""
    try:
        with (
            harness.neutral_server(harness.ALL_CORES, regions=10, txn=True) as server,
            contextlib.closing(Network(server, [_TABLES], effort, harness.ALL_CORES)) as net,
        ):
            lines = _network(net) + _requests(net) + _keys(net)
    except Unavailable as error:
        lines = [Line("tables over the network", skipped=str(error))]
    return lines + reads()


def reads() -> list[Line]:
    """Count the client's instructions and calls while it reads many rows."""
    sizes = {case: size for case, (_, size, _) in _READS.items()} | {"page_of_rows": 30}
    try:
        with harness.neutral_server(txn=True) as server, instructions.source_at(_RELEASE) as before:
            now, then = (
                instructions.of_cases(source, "table_reads.py", server.url, sizes)
                for source in (harness.ROOT / "src", before)
            )
    except Unavailable as error:
        return [Line("reading many rows", skipped=str(error))]
    lines = []
    for case, (name, _, goal) in _READS.items():
        new, old = now[case], then[case]
        detail = f"{new.instructions:,.0f} against {old.instructions:,.0f}; {new.calls:,.1f} calls, not {old.calls:.0f}"
        ratio = new.instructions / old.instructions
        lines.append(Line(f"{name}, instructions against {_RELEASE}", "times", ratio, goal, detail=detail))
    covered = now["page_of_entries"].instructions / now["page_of_rows"].instructions
    return [
        *lines,
        Line("page of 25 rows by an index, calls", "calls", now["page"].calls, _PAGE_GOAL_CALLS),
        Line("page from the index only, instructions against a page of rows", "times", covered, 1.0),
    ]


def _network(net: Network) -> list[Line]:
    gets = net.compare(("tables", "get_and_decode"), ("tables", "table_get"))
    writes = net.compare(("tables", "single"), ("tables", "batch_100"), probe=10)
    raw = net.compare(*(("tables", case) for case in ("raw_single", "raw_batch_100", "raw_batch_100_spread")), probe=10)
    name = "times as fast as 100 single writes"
    return [
        net.against(
            gets,
            "table get, times a transaction's get and decoding",
            "tables/table_get",
            "tables/get_and_decode",
            goal=1.3,
            lower=True,
        ),
        net.against(
            writes,
            f"batch of 100 records with two indexes, {name}",
            "tables/single",
            "tables/batch_100",
            goal=15,
            divisor=0.01,
        ),
        net.against(
            raw, f"raw batch of 100 pairs, {name}", "tables/raw_single", "tables/raw_batch_100", goal=15, divisor=0.01
        ),
        net.against(
            raw,
            f"raw batch of 100 pairs over ten regions, {name}",
            "tables/raw_single",
            "tables/raw_batch_100_spread",
            divisor=0.01,
        ),
    ]


def _requests(net: Network) -> list[Line]:
    """Count the prewrites of an insert with two indexes in one region. They also commit the transaction."""
    name = "insert with two indexes, prewrites"
    worker = net.workers.get("tables")
    if worker is None:
        return [Line(name, skipped=net.missing["tables"], goal=1)]
    worker.run("insert", 1)
    net.server.requests()
    worker.run("insert", _COUNTED)
    requests = net.server.requests()
    requests.pop("BatchCommands", None)
    each = ", ".join(f"{kind} {number / _COUNTED:g}" for kind, number in sorted(requests.items()))
    prewrites = requests.get("KvPrewrite", 0) / _COUNTED
    return [Line(name, "requests", prewrites, 1, detail=f"requests: {each}", load=harness.load())]


def _keys(net: Network) -> list[Line]:
    name = "tuple encoding of (int, str)"
    found = net.compare(("tables", "encode"), probe=10_000).get("tables/encode")
    if found is None:
        return [Line(name, skipped=net.missing.get("tables", "not offered"), goal=_ENCODE_GOAL_US)]
    spread = harness.quartiles([seconds * 1e6 for seconds in found.seconds])
    rounds = {"seconds": found.seconds}
    return [Line(name, "us", found.median_us, _ENCODE_GOAL_US, spread=spread, load=harness.load(), rounds=rounds)]
