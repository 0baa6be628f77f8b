"""A missing package skips the tests that need it, and hides no other failure."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

CONFTEST = """
from tests.support.missing_packages import REASONS, pytest_sessionstart
REASONS["unreleased"] = "it needs unreleased"
"""
TESTS = """
import subprocess, sys, pytest

@pytest.fixture(scope="module")
def shared():
    import unreleased

@pytest.mark.parametrize("number", [1, 2])
def test_in_a_shared_fixture(shared, number): ...

def test_in_a_process():
    subprocess.run([sys.executable, "-c", "import unreleased"], capture_output=True, check=True)

def test_without_it():
    with pytest.raises(ImportError):
        import unreleased

def test_wrong():
    assert False
"""


@pytest.mark.long
@pytest.mark.process
def test_only_the_tests_that_need_the_package_are_skipped(tmp_path):
    for name, text in {"conftest": CONFTEST, "test_some": TESTS, "test_whole_module": "import unreleased"}.items():
        (tmp_path / f"{name}.py").write_text(text)
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-ra"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    for said in ("1 failed, 1 passed, 4 skipped", "FAILED test_some.py::test_wrong", ": it needs unreleased"):
        assert said in done.stdout
