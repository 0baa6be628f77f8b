"""The ini option `pytikv_strict` sets the option `strict` of the clients in the fixtures."""

import subprocess
import sys

import pytest

PROJECT = """
import asyncio

def test_clients(tikv, tikv_db, async_tikv, async_tikv_db):
    async def configs():
        async with async_tikv as kv, async_tikv_db as db:
            return kv.config, db.config

    assert all(config.strict is EXPECTED for config in (tikv.config, tikv_db.config, *asyncio.run(configs())))
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(("setting", "expected"), [("", True), ("pytikv_strict = false", False)])
def test_the_fixtures_have_a_setting(tmp_path, setting, expected):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\n{setting}\n")
    (tmp_path / "test_project.py").write_text(f"EXPECTED = {expected}\n{PROJECT}")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
