"""Every scenario: in this process with both engines, by unary calls and BatchCommands, and on a store with Raft."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.rocks import RocksEngine
from pytikv.server.storage.api_version import ApiVersion
from tests.conformance.conformance_clusters import InProcess, ShiftedRuntime, replicated, served
from tests.conformance.conformance_format import Tree
from tests.conformance.conformance_runner import Runner, load

VERSIONS = {"v1": ApiVersion.V1, "v1ttl": ApiVersion.V1TTL, "v2": ApiVersion.V2}


ALL = [scenario for _, scenario in load()]
each_scenario = pytest.mark.parametrize("scenario", ALL, ids=[scenario["name"] for scenario in ALL])


def test_all_scenarios_are_there() -> None:
    recorded = [scenario for area, scenario in load() if area != "from_source"]
    assert len(recorded) == 308


async def play(rt: ShiftedRuntime, scenario: Tree, transport: str, engine: Engine | None) -> list[str]:
    version = VERSIONS[scenario["api"]]
    if engine is not None:
        return await Runner(InProcess(rt, engine, version)).play(scenario)
    async with served(rt, version.value, batch=transport == "batch") as cluster:
        return await Runner(cluster).play(scenario)


def run(scenario: Tree, transport: str, engine: Engine | None = None) -> None:
    async def main() -> list[str]:
        rt = ShiftedRuntime()
        try:
            return await play(rt, scenario, transport, engine)
        finally:
            await rt.close()

    assert asyncio.run(asyncio.wait_for(main(), 30)) == []


@each_scenario
def test_in_memory(scenario: Tree) -> None:
    run(scenario, "none", MemoryEngine())


@pytest.mark.long(after=32)
@each_scenario
def test_on_rocksdb(scenario: Tree, tmp_path: Path) -> None:
    engine = RocksEngine(str(tmp_path / "db"))
    try:
        run(scenario, "none", engine)
    finally:
        engine.close()


@pytest.mark.long(after=48)
@each_scenario
def test_by_unary_calls(scenario: Tree) -> None:
    run(scenario, "unary")


@pytest.mark.long(after=32)
@each_scenario
def test_by_batch_commands(scenario: Tree) -> None:
    run(scenario, "batch")


@pytest.mark.long
@pytest.mark.parametrize("api", VERSIONS)
def test_with_raft(api: str, tmp_path: Path) -> None:
    """All scenarios of a version run on the same store, because it takes longer to start."""

    async def main() -> dict[str, list[str]]:
        rt = ShiftedRuntime()
        try:
            async with replicated(rt, VERSIONS[api].value, tmp_path) as cluster:
                runner = Runner(cluster)
                found = {each["name"]: await runner.play(each) for each in ALL if each["api"] == api}
                return {name: lines for name, lines in found.items() if lines}
        finally:
            await rt.close()

    assert asyncio.run(asyncio.wait_for(main(), 120)) == {}
