"""`bench`, `bench get` and `bench put`: a quick measurement of single operations."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import DEFAULT_URL, Command, JsonOption, UrlOption
from pytikv.tools.demo.latency import Latencies

if TYPE_CHECKING:
    from pytikv.tools.bench.report import Sample


class Work(enum.StrEnum):
    GET = "get"
    PUT = "put"


PERCENTILES = {"P50 us": 50, "P95 us": 95, "P99 us": 99}

Seed = Annotated[int, typer.Option(help="Seed for random choices.")]


@dataclasses.dataclass(frozen=True)
class PointFlags:
    """The size of a measurement."""

    operations: Annotated[int, typer.Option("-n", "--operations", min=1, help="Number of operations of each kind.")] = (
        20_000
    )
    concurrency: Annotated[int, typer.Option("-c", "--concurrency", min=1, max=1024, help="Operations at once.")] = 1
    use_asyncio: Annotated[bool, typer.Option("--asyncio", help="Use asyncio tasks instead of threads.")] = False
    keys: Annotated[int, typer.Option(min=1, help="Number of different keys.")] = 10_000
    value_bytes: Annotated[int, typer.Option(min=0, help="Size of a value.")] = 100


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
