from collections.abc import Iterator
from pathlib import Path

import pytest

from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.opening import open_engine


@pytest.fixture(params=["memory", "rocks"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    made: Engine = MemoryEngine() if request.param == "memory" else open_engine(str(tmp_path / "db"), sync=True)
    yield made
    made.close()
