"""`bench`: run benchmarks (YCSB, a bank like TPC-B, tables, single operations) and compare their reports.

They measure the store together with this client. The keys are below `pytikv-bench/` and are deleted at the end. The
project's own figures come from `benchmarks/`, which also measures other clients.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import INTERRUPTED, Failure
from pytikv.tools.cli.options import DEFAULT_URL, Command, JsonOption, UrlOption, command
from pytikv.tools.demo.latency import Latencies

if TYPE_CHECKING:
    from pytikv.tools.bench.compare import Delta
    from pytikv.tools.bench.report import Interval, Report, Sample
    from pytikv.tools.bench.running import Load
    from pytikv.tools.bench.workloads import Workload


# --- bench points -----------------------------------------------------------------------------------------------------
# `bench`, `bench get` and `bench put`: a quick measurement of single operations.


class Work(enum.StrEnum):
    GET = "get"
    PUT = "put"


PERCENTILES = {"P50 us": 50, "P95 us": 95, "P99 us": 99}

Seed = Annotated[int, typer.Option(description="Seed for random choices.")]


@dataclasses.dataclass(frozen=True)
class PointFlags:
    """The size of a measurement."""

    operations: Annotated[
        int, typer.Option("-n", "--operations", ge=1, description="Number of operations of each kind.")
    ] = 20_000
    concurrency: Annotated[
        int, typer.Option("-c", "--concurrency", ge=1, le=1024, description="Operations at once.")
    ] = 1
    use_asyncio: Annotated[bool, typer.Option("--asyncio", description="Use asyncio tasks instead of threads.")] = False
    keys: Annotated[int, typer.Option(ge=1, description="Number of different keys.")] = 10_000
    value_bytes: Annotated[int, typer.Option(ge=0, description="Size of a value.")] = 100


def run_points(url: str, kinds: Iterable[Work], load: PointFlags, seed: int, *, as_json: bool) -> None:
    """Measure each kind of operation, and print the figures."""
    found = {kind.value: _measure_points(url, kind, load, seed) for kind in kinds}
    how = "asyncio" if load.use_asyncio else "threads"
    if as_json:
        figures = {name: latencies.summary() for name, latencies in found.items()}
        output.print_json({"concurrency": load.concurrency, "runtime": how, "results": figures})
        return
    print_latencies(f"{load.concurrency} at once ({how})", "operation", found, PERCENTILES | {"max us": 100})


def print_latencies(title: str, what: str, found: Mapping[str, Latencies], percentiles: Mapping[str, int]) -> None:
    """Print a row for each name in `found`. `what` is the heading of these names."""
    rows = []
    for name, one in found.items():
        figures = [len(one), one.per_second, *map(one.percentile_us, percentiles.values())]
        rows.append([name, *(f"{figure:,.0f}" for figure in figures)])
    output.table([what, "count", "a second", *percentiles], rows, title=title, right=1, always=True)


class _Sink:
    """Keeps all latencies. Raises Failure at the first error, because the figures would be misleading."""

    def __init__(self) -> None:
        self.latencies = Latencies()

    def take(self, samples: list[Sample]) -> None:
        for sample in samples:
            if sample.code is not None:
                raise Failure(f"a {sample.operation} failed: {sample.code}")
            self.latencies.add(int((sample.ended_s - sample.began_s) * 1e9))

    def close_interval(self, now_s: float, at_least_s: float) -> None:
        return None


def _measure_points(url: str, kind: Work, load: PointFlags, seed: int) -> Latencies:
    from pytikv.tools.bench.pacing import Pace
    from pytikv.tools.bench.running import Load, collect, new_prefix
    from pytikv.tools.bench.workloads import Points

    prefix, sink = new_prefix(), _Sink()
    workload = Points(kind.value, prefix, keys=load.keys, value_bytes=load.value_bytes, seed=seed)
    how = Load(Pace(operations=load.operations), workers=load.concurrency, use_asyncio=load.use_asyncio)
    done = collect(url, workload, prefix, how, sink)
    if done.interrupted:
        raise KeyboardInterrupt
    sink.latencies.elapsed_seconds = done.seconds
    return sink.latencies


def point_command(kind: Work) -> Command:
    """Return the subcommand for one kind."""

    def measure(
        load: PointFlags = PointFlags(),
        seed: Seed = 1,
        url: UrlOption = DEFAULT_URL,
        as_json: JsonOption = False,
    ) -> None:
        run_points(url, [kind], load, seed, as_json=as_json)

    measure.__name__ = kind.value
    measure.__doc__ = f"Measure {kind.value}s of existing keys."
    return Command(measure, [f"pytikv bench {kind.value} -c 16"])


# --- bench ------------------------------------------------------------------------------------------------------------

Api = Literal["raw", "txn"]
Distribution = Literal["zipfian", "uniform", "latest", "hotspot"]
ApiOption = Annotated[Api, typer.Option(description="The API to measure.")]
Duration = Annotated[float | None, typer.Option(ge=0.001, description="Seconds to measure. Default: 10, without -n.")]

_PERCENTILES = ("p50", "p95", "p99", "p99.9", "max")


@dataclasses.dataclass(frozen=True)
class PaceFlags:
    """How many workers run, how long and how fast."""

    threads: Annotated[
        int | None, typer.Option("--threads", "-c", ge=1, le=1024, description="Number of threads. Default: 1.")
    ] = None
    tasks: Annotated[
        int | None,
        typer.Option("--asyncio", ge=1, le=65_536, description="Number of asyncio tasks, instead of threads."),
    ] = None
    duration: Duration = None
    operations: Annotated[
        int | None, typer.Option("--operations", "-n", ge=1, description="Stop after this many operations.")
    ] = None
    warmup: Annotated[float, typer.Option(ge=0.0, description="Seconds to run before the measurement.")] = 1.0
    rate: Annotated[
        float | None,
        typer.Option(metavar="N", ge=0.001, description="Target number of operations per second (open loop)."),
    ] = None


@dataclasses.dataclass(frozen=True)
class YcsbFlags:
    """The records of a YCSB workload, and how they are chosen."""

    records: Annotated[int, typer.Option(ge=1, description="Initial number of records.")] = 10_000
    fields: Annotated[int, typer.Option(ge=0, description="Fields in a record.")] = 10
    field_bytes: Annotated[int, typer.Option(ge=0, description="Size of a field.")] = 100
    scan_length: Annotated[int, typer.Option(ge=1, description="Maximum number of records in a scan.")] = 100
    distribution: Annotated[Distribution | None, typer.Option(description="Replaces the workload's distribution.")] = (
        None
    )


@dataclasses.dataclass(frozen=True)
class RunFlags:
    """The options that follow those of the workload."""

    pessimistic: Annotated[bool, typer.Option("--pessimistic", description="Use pessimistic transactions.")] = False
    interval: Annotated[float, typer.Option(ge=0.05, description="Length of the report's intervals, in seconds.")] = 1.0
    seed: Seed = 1
    report: Annotated[
        list[Path] | None,
        typer.Option("--report", description="Write a report (.json, .csv or .html). Can be repeated."),
    ] = None
    url: UrlOption = DEFAULT_URL
    as_json: JsonOption = False


# --- workloads --------------------------------------------------------------------------------------------------------


@command("pytikv bench ycsb e --rate 200 --duration 30 --report e.html")
def ycsb(
    letter: Annotated[
        Literal["a", "b", "c", "d", "e", "f"],
        typer.Argument(metavar="WORKLOAD", description="a, f: 50 % writes; b, d: 5 % writes; c: reads; e: scans."),
    ],
    api: ApiOption = "raw",
    pace: PaceFlags = PaceFlags(),
    shape: YcsbFlags = YcsbFlags(),
    flags: RunFlags = RunFlags(),
) -> None:
    """Run one of YCSB's core workloads, a to f.

    With --rate, operations have an intended start time. Latency is then reported from the actual start (service) and
    from the intended start (response).
    """
    from pytikv.tools.bench import workloads

    make = partial(workloads.ycsb, letter, **vars(shape))
    _run(make, api, pace, flags)


@command("pytikv bench tpcb --scale 4 --threads 16 --pessimistic")
def tpcb(
    api: ApiOption = "txn",
    pace: PaceFlags = PaceFlags(),
    scale: Annotated[int, typer.Option(metavar="BRANCHES", ge=1, description="Number of branches.")] = 1,
    accounts: Annotated[int, typer.Option(ge=1, description="Number of accounts in a branch.")] = 10_000,
    flags: RunFlags = RunFlags(),
) -> None:
    """Transfer money in a bank like TPC-B's, then check that the books balance.

    Every transfer changes an account, a teller and a branch, so with a single branch all transfers conflict. The exit
    code is 1 if the books do not balance.
    """
    from pytikv.tools.bench.tpcb import TpcB

    make = partial(TpcB, scale=scale, accounts_a_branch=accounts)
    _run(make, api, pace, flags)


@command("pytikv bench table booking --threads 16 --pessimistic")
def table(
    kind: Annotated[
        Literal["point", "unique", "range", "insert", "booking"],
        typer.Argument(description="Read by key, unique index or range; insert; or book seats."),
    ],
    pace: PaceFlags = PaceFlags(),
    records: Annotated[int, typer.Option(ge=1, description="Initial number of rows.")] = 10_000,
    note_bytes: Annotated[int, typer.Option(ge=0, description="Size of a row's largest field.")] = 100,
    distribution: Annotated[Distribution, typer.Option(description="How rows are chosen.")] = "zipfian",
    flags: RunFlags = RunFlags(),
) -> None:
    """Read, insert or book rows in tables of typed records.

    After bookings, the number of sold seats is compared with the number of tickets. The exit code is 1 if they differ.
    """
    from pytikv.tools.bench.tables import TableWorkload

    make = partial(TableWorkload, kind, records=records, note_bytes=note_bytes, distribution=distribution)
    _run(make, "txn", pace, flags)


def _load(api: Api, pace: PaceFlags, flags: RunFlags) -> Load:
    from pytikv.tools.bench.pacing import Pace
    from pytikv.tools.bench.running import Load

    if pace.threads is not None and pace.tasks is not None:
        raise typer.BadParameter("use either --threads or --asyncio", param_hint="--asyncio")
    duration_s = pace.duration
    if duration_s is None and pace.operations is None:
        duration_s = 10.0
    return Load(
        Pace(duration_s=duration_s, operations=pace.operations, warmup_s=pace.warmup, rate=pace.rate),
        workers=pace.tasks or pace.threads or 1,
        use_asyncio=pace.tasks is not None,
        api=api,
        pessimistic=flags.pessimistic,
        interval_s=flags.interval,
    )


def _run(make: Callable[..., Workload], api: Api, pace: PaceFlags, flags: RunFlags) -> None:
    """Run and report the workload that `make` returns for a prefix and a seed."""
    from pytikv.tools.bench.report import to_json
    from pytikv.tools.bench.running import new_prefix, run

    prefix = new_prefix()
    workload = make(prefix, seed=flags.seed)
    load = _load(api, pace, flags)
    # Invalid file names are reported before the run.
    writers = [(path, _writer(path)) for path in flags.report or ()]
    with output.task(workload.name, known=load.pace.duration_s is not None, total=load.pace.duration_s) as update:
        update(detail="loading")

        def show(interval: Interval) -> None:
            update(completed=interval.end_s, detail=_live(interval))

        report = run(flags.url, workload, prefix, load, show)
    for path, write in writers:
        path.write_text(write(report), encoding="utf-8")
    if flags.as_json:
        output.line(to_json(report))
    else:
        _print(report)
    if report.interrupted:
        raise typer.Exit(INTERRUPTED)
    if report.check is not None and not report.check["is_sound"]:
        raise Failure(report.check["text"])


def _writer(path: Path) -> Callable[[Report], str]:
    from pytikv.tools.bench import charts, page, report

    if path.suffix == ".html":
        charts.require()
    writers = {".json": report.to_json, ".csv": report.to_csv, ".html": page.to_html}
    if path.suffix not in writers:
        raise typer.BadParameter(f"{path} must end in one of {', '.join(writers)}", param_hint="--report")
    if not path.parent.is_dir():
        raise typer.BadParameter(f"{path}: the directory {path.parent} does not exist", param_hint="--report")
    return writers[path.suffix]


def _live(interval: Interval) -> str:
    p99_us = max(interval.p99_us.values(), default=0.0)
    return f"{sum(interval.per_second.values()):,.0f}/s  P99 {p99_us / 1000:,.2f} ms  {interval.errors} errors"


def _print(report: Report) -> None:
    rows = []
    for name, one in report.operations.items():
        for kind, figures in (("", one.service), (" response", one.response)):
            if not kind or figures:
                shown = [f"{figures.get(f'{figure}_us', 0) / 1000:,.3f}" for figure in _PERCENTILES]
                rows.append([name + kind, f"{one.count:,}", f"{one.per_second:,.0f}", *shown])
    columns = ["operation", "count", "a second", *(name.replace("p", "P") for name in _PERCENTILES)]
    how = f"{report.load['workers']} {'tasks' if report.load['runtime'] == 'asyncio' else 'threads'}"
    title = f"{report.workload}, {report.api} API, {how}, {report.seconds:,.1f} s; latencies in ms"
    output.table(columns, rows, title=title, right=1, always=True)
    for name, one in report.operations.items():
        for what, codes in (("failed", one.errors), ("retried", one.retries)):
            if codes:
                output.line(f"{name} {what}: " + ", ".join(f"{code} {count:,}" for code, count in codes.items()))
    if report.missed:
        output.line(f"{report.missed:,} operations were due but did not begin: the rate was not reached")
    if report.check is not None and report.check["is_sound"]:
        output.line(str(report.check["text"]))


# --- compare ----------------------------------------------------------------------------------------------------------


@command("pytikv bench compare a.json b.json --fail-over 10%")
def compare(
    before: Annotated[Path, typer.Argument(description="First report, in JSON.", exists=True, dir_okay=False)],
    after: Annotated[Path, typer.Argument(description="Second report, in JSON.", exists=True, dir_okay=False)],
    fail_over: Annotated[
        str | None,
        typer.Option(
            metavar="PERCENT",
            description="Exit with code 1 if a figure is significantly worse by more than this (10%).",
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Compare two reports, operation by operation.

    Changes are marked as significant if the interquartile ranges of the two runs' interval figures do not overlap.
    """
    from pytikv.tools.bench.compare import compared, differences, regressions
    from pytikv.tools.bench.report import from_json

    limit = None if fail_over is None else _share(fail_over)
    one, other = (from_json(path.read_text(encoding="utf-8"), str(path)) for path in (before, after))
    deltas, unlike = compared(one, other), differences(one, other)
    if as_json:
        records = [{**dataclasses.asdict(delta), "change": delta.change} for delta in deltas]
        output.print_json({"differences": unlike, "deltas": records})
    else:
        rows = [[*_cells(delta), "significant" if delta.is_significant else ""] for delta in deltas]
        output.table(["operation", "figure", "before", "after", "change", ""], rows, right=2, always=True)
        for text in unlike:
            output.note(f"different settings: {text}")
    worse = regressions(deltas, limit) if limit is not None else []
    if worse:
        text = ", ".join(f"{delta.operation} {delta.figure} {delta.change:+.1%}" for delta in worse)
        raise Failure(f"worse by more than {fail_over}: {text}")


def _cells(delta: Delta) -> list[str]:
    change = "" if delta.change is None else f"{delta.change:+.1%}"
    return [delta.operation, delta.figure, f"{delta.before:,.1f}", f"{delta.after:,.1f}", change]


def _share(text: str) -> float:
    try:
        share = float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        share = -1.0
    if share < 0:
        raise typer.BadParameter("write it as 10% or 0.1", param_hint="--fail-over")
    return share


@command(
    "pytikv bench -n 50000 -c 16",
    "pytikv bench ycsb a --api txn --threads 8 --duration 30 --report a.html --report a.json",
    "pytikv bench tpcb --rate 500 --asyncio 16",
    "pytikv bench compare before.json after.json --fail-over 10%",
    panels={"Measure": [*map(point_command, Work), ycsb, tpcb, table, compare]},
)
def bench(
    ctx: typer.Context,
    load: PointFlags = PointFlags(),
    work: Annotated[list[Work] | None, typer.Option(description="What to measure. Default: everything.")] = None,
    seed: Seed = 1,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Measure gets and puts of single keys, or run the benchmark of a subcommand."""
    if ctx.invoked_subcommand is None:
        run_points(url, work or Work, load, seed, as_json=as_json)
