"""The CPU time of each feature through each interface, beside a peer or a floor, and the largest gaps between them.

    python benchmarks/every_feature.py [--quick] [--input wide] [--store served] [--interface asyncio]

Each kind of rows is measured at a small size and at a hundred times that. The time is that of the client's process, so
it includes an embedded store, and leaves out `pytikv serve`. `features/floors.py` defines the floors. The floor of a
command also has a process that imports `sqlalchemy.orm`. Of several rounds, the shortest time counts.
"""

import argparse
import asyncio
import contextlib
import functools
import gc
import itertools
import logging
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import harness
from features import calls, commands, floors
from features.inputs import INPUTS, Input
from features.world import Case, World

import pytikv

STORES: Final = ("embedded", "served")
INTERFACES: Final = ("blocking", "asyncio", "command")
_GAPS: Final = 10

Times = dict[str, float]


class Result(NamedTuple):
    """The CPU seconds of one case and of its floor."""

    setting: str
    case: Case
    own_s: float
    floor_s: float

    @property
    def ratio(self) -> float:
        return self.own_s / max(self.floor_s, 1e-6)


@contextlib.contextmanager
def new_world(kind: Input, count: int, store: str) -> Iterator[World]:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(harness.scratch())
        if store == "embedded":
            url, raw_url = f"embedded://{folder}/txn", f"embedded://{folder}/raw"
        else:
            url = raw_url = stack.enter_context(harness.our_server(api_version=2)).url
        yield World(kind, count, url, raw_url, folder)


async def _time_calls(w: World) -> Times:
    times = {}
    for case in calls.CASES:
        if case.prepare is not None:
            await calls.finished(case.prepare(w))
        # A full collection takes longer than a small case, and would be due to the earlier cases.
        gc.collect()
        began = time.process_time()
        await calls.finished(case.run(w))
        times[case.name] = time.process_time() - began
    return times


def _time_blocking(w: World) -> Times:
    times: Times = {}

    async def run() -> None:
        times.update(await _time_calls(w))

    with pytikv.connect(w.url) as w.db, pytikv.RawClient.connect(w.raw_url) as w.kv:
        calls.finished_blocking(run())
    return times


async def _time_asyncio(w: World) -> Times:
    async with await pytikv.connect_async(w.url) as w.db, await pytikv.AsyncRawClient.connect(w.raw_url) as w.kv:
        return await _time_calls(w)


def _time_commands(w: World, compiled: Path) -> Times:
    times = {}
    for case in commands.CASES:
        if case.prepare is not None:
            case.prepare(w)
        times[case.name] = commands.cpu_s(["-m", "pytikv", *case.run(w)], compiled)
    return times


def _round(kind: Input, count: int, store: str, interface: str, compiled: Path) -> tuple[Times, Times]:
    """Return the times of the cases and of their floors, both by the names of the cases."""
    with new_world(kind, count, store) as w:
        by_floor = floors.measure(w)
    with new_world(kind, count, store) as w:
        if interface == "command":
            start_s = commands.cpu_s(commands.PEER, compiled)
            own = _time_commands(w, compiled)
            start_s = (start_s + commands.cpu_s(commands.PEER, compiled)) / 2
            return own, {case.name: start_s + by_floor.get(case.floor, 0.0) for case in commands.CASES}
        own = _time_blocking(w) if interface == "blocking" else asyncio.run(_time_asyncio(w))
        return own, {case.name: by_floor[case.floor] for case in calls.CASES}


def measure(options: argparse.Namespace, compiled: Path) -> Iterator[Result]:
    for store, interface in itertools.product(options.store or STORES, options.interface or INTERFACES):
        run = functools.partial(_round, store=store, interface=interface, compiled=compiled)
        if options.warm_up:
            # This imports and compiles the modules. Frozen objects then cost the collections between cases nothing.
            run(INPUTS["narrow"], 1)
            gc.freeze()
        for name, factor in itertools.product(options.input or INPUTS, options.times):
            count = INPUTS[name].rows * factor
            rounds = [run(INPUTS[name], count) for _ in range(options.rounds)]
            for case in commands.CASES if interface == "command" else calls.CASES:
                own_s, floor_s = (min(times[case.name] for times in side) for side in zip(*rounds, strict=True))
                yield Result(f"{name} x {count}, {store}, {interface}", case, own_s, floor_s)


def _show(result: Result) -> None:
    floor = result.case.floor
    if result.setting.endswith("command"):
        floor = f"start and {floor}" if floor else "start"
    times = f"{result.own_s * 1000:.2f} | {floor} | {result.floor_s * 1000:.2f} | {result.ratio:.1f}"
    print(f"| {result.case.name}: {result.setting} | {times} |", flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--input", action="append", choices=list(INPUTS))
    parser.add_argument("--store", action="append", choices=STORES)
    parser.add_argument("--interface", action="append", choices=INTERFACES)
    parser.add_argument(
        "--times", type=int, nargs="+", default=[1, 100], help="the sizes, as multiples of the small one"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--no-warm-up", dest="warm_up", action="store_false", help="let the times include imports")
    parser.add_argument("--quick", action="store_true", help="one round of narrow rows, unless --input is given")
    options = parser.parse_args(arguments)
    if options.quick:
        options.rounds, options.input = 1, options.input or ["narrow"]

    print("| case | CPU ms | floor | its CPU ms | ratio |\n|---|---|---|---|---|")
    worst: dict[str, Result] = {}
    with harness.scratch() as compiled:
        for result in measure(options, compiled):
            _show(result)
            worst[result.case.name] = max(result, worst.get(result.case.name, result), key=_excess_s)
    print("\nThe features with the most CPU time above their floor:")
    for result in sorted(worst.values(), key=_excess_s, reverse=True)[:_GAPS]:
        print(f"{_excess_s(result):6.2f} s, {result.ratio:5.1f} times  {result.case.name}: {result.setting}")


def _excess_s(result: Result) -> float:
    return result.own_s - result.floor_s


if __name__ == "__main__":
    # The cases that sort or filter a whole table do so on purpose.
    logging.getLogger("pytikv").setLevel(logging.ERROR)
    main()
