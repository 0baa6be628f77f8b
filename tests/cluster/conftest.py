"""Lets these tests use their own directory for clusters, and programs that replace the real servers."""

import sys
from pathlib import Path

import pytest

from tests.support.windows import IS_WINDOWS


@pytest.fixture(autouse=True)
def home_of_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Keep the clusters of a test separate from the user's clusters."""
    if IS_WINDOWS:
        pytest.skip("local clusters need Linux or macOS")
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    return tmp_path / "pytikv" / "clusters"


@pytest.fixture
def binaries(tmp_path: Path) -> Path:
    """A folder with replacements of the real servers, which check their arguments."""
    folder = tmp_path / "binaries"
    folder.mkdir()
    for name in ("pd-server", "tikv-server"):
        program = folder / name
        program.write_text(f'#!/bin/sh\nexec {sys.executable} {Path(__file__).with_name("stand_in.py")} {name} "$@"\n')
        program.chmod(0o755)
    return folder
