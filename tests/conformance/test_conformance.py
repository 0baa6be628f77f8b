"""Every scenario: in this process with both engines, by unary calls and BatchCommands, and on a store with Raft."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.opening import open_engine
from pytikv.server.storage.api_version import ApiVersion
from tests.conformance.conformance_clusters import InProcess, ShiftedRuntime, replicated, served
from tests.conformance.conformance_format import Tree
from tests.conformance.conformance_runner import Runner, load
from tests.conformance.conftest import DAMAGING
from tests.support import loop_clock

VERSIONS = {"v1": ApiVersion.V1, "v1ttl": ApiVersion.V1TTL, "v2": ApiVersion.V2}


BY_AREA = load()
ALL = [scenario for _, scenario in BY_AREA]


def groups() -> dict[str, list[Tree]]:
    """The scenarios that share a store, which takes longer to start than a scenario runs. Each has its own keys."""
    found: dict[str, list[Tree]] = {}
    for area, scenario in BY_AREA:
        name = scenario["name"] if scenario["name"] in DAMAGING else f"{area} {scenario['api']}"
        found.setdefault(name, []).append(scenario)
    return found


GROUPS = groups()
each_group = pytest.mark.parametrize("scenarios", GROUPS.values(), ids=GROUPS)


def test_all_scenarios_are_there() -> None:
    recorded = [scenario for area, scenario in BY_AREA if area != "from_source"]
    assert len(recorded) == 308


def run(scenarios: list[Tree], start: Callable[[ShiftedRuntime, str], Any]) -> None:
    """Play scenarios on the cluster of the context manager `start(rt, api_version)`."""

    async def main() -> dict[str, list[str]]:
        rt = ShiftedRuntime()
        try:
            async with start(rt, VERSIONS[scenarios[0]["api"]].value) as cluster:
                runner = Runner(cluster)
                return {each["name"]: lines for each in scenarios if (lines := await runner.play(each))}
        finally:
            await rt.close()

    assert loop_clock.run(asyncio.wait_for(main(), 120)) == {}


def in_process(engine: Engine) -> Callable[[ShiftedRuntime, str], Any]:
    return lambda rt, version: contextlib.nullcontext(InProcess(rt, engine, ApiVersion(version)))


@pytest.mark.parametrize("scenarios", [pytest.param([each], id=each["name"]) for each in ALL])
def test_in_memory(scenarios: list[Tree]) -> None:
    run(scenarios, in_process(MemoryEngine()))


@each_group
def test_on_rocksdb(scenarios: list[Tree], tmp_path: Path) -> None:
    with contextlib.closing(open_engine(str(tmp_path / "db"), sync=True)) as engine:
        run(scenarios, in_process(engine))


@each_group
def test_by_unary_calls(scenarios: list[Tree]) -> None:
    run(scenarios, partial(served, batch=False))


@each_group
def test_by_batch_commands(scenarios: list[Tree]) -> None:
    run(scenarios, partial(served, batch=True))


@pytest.mark.long
@pytest.mark.parametrize("api", VERSIONS)
def test_with_raft(api: str, tmp_path: Path) -> None:
    """All scenarios of a version run on the same store, because it takes longer to start."""
    run([each for each in ALL if each["api"] == api], partial(replicated, path=tmp_path))
