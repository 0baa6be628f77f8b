"""Which cases `make test` and `make test-long` run."""

import itertools
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import covering
from tests.support.paths import ROOT

SAMPLE = """
import pytest
from tests.support.cases import seed_cases

@pytest.fixture(params=["x", "y"])
def store(): ...

@pytest.mark.parametrize("letter", "ab")
@pytest.mark.parametrize("digit", "123")
def test_product(letter, digit): ...

def test_first(store): ...

def test_second(store): ...

def test_third(store): ...

@pytest.mark.long
def test_long(store): ...

@pytest.mark.long(after=1)
@pytest.mark.parametrize("digit", "12")
def test_partly_long(digit): ...

@pytest.mark.parametrize("digit", [pytest.param("1", marks=pytest.mark.long)])
def test_only_long_cases(digit): ...

@pytest.mark.parametrize("seed", seed_cases(2, in_ci=1))
def test_seeds(seed): ...

@pytest.mark.sim
def test_checker(): ...
"""

LOGGING_SAMPLE = """
import os, pathlib, uuid
from hypothesis import HealthCheck, given, settings, strategies as st

def log(event):
    pathlib.Path(f"{event}-{uuid.uuid4()}").touch()

log("import")

def test_crash():
    if __name__ == "test_b":
        os._exit(1)

@settings(max_examples=20, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.integers())
def test_property(number):
    log("example")
"""
OUTLASTS_A_CRASH = """
import os, pytest
from tests.support.waiting import until

@pytest.fixture
def bad_teardown():
    yield
    raise ValueError

def test_waits():
    until(lambda: os.path.exists("replaced"))

def test_last(bad_teardown):
    pass
"""
NOTES_THE_REPLACEMENT = """
import pathlib

def pytest_xdist_node_collection_finished(node):
    if node.gateway.id == "gw2":
        pathlib.Path("replaced").touch()
"""


@given(st.lists(st.integers(1, 5), min_size=2, max_size=4), st.sampled_from([1, 2]))
def test_the_chosen_cases_have_all_combinations_of_the_given_size(lengths, size):
    def combinations(cases):
        return {values for case in cases for values in itertools.combinations(case, size)}

    product = [tuple(enumerate(case)) for case in itertools.product(*map(range, lengths))]
    chosen = covering(product, size)
    assert combinations(chosen) == combinations(product)
    assert size > 1 or len(chosen) == max(lengths)


@pytest.mark.long
@pytest.mark.process
def test_quick_and_long_cases_complement_each_other(tmp_path):
    def collected(*arguments):
        command = [sys.executable, "-m", "pytest", "-ptests.support.selection", "--collect-only", "-q", *arguments]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
        return [line.partition("::test_")[2] for line in done.stdout.splitlines() if "::" in line]

    (tmp_path / "pytest.ini").write_text(f"[pytest]\ntestpaths = test_sample.py\npythonpath = '{ROOT}'\n")
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    quick, long, narrowed = collected(), collected("--long", "-mlong"), collected("-ktest")
    assert quick == [
        *("product[1-a]", "product[2-b]", "product[3-a]"),
        *("first[x]", "first[y]", "second[x]", "third[y]", "partly_long[1]", "seeds[0]"),
    ]
    assert len({*quick, *long}) == 18
    assert collected("--long", "--sim", "-msim") == ["seeds[1]", "checker"]
    assert set(quick) & set(long) == {"partly_long[1]"}
    assert len(narrowed) == 14
    assert collected("--lf") == narrowed


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(("arguments", "imports", "examples"), [([], 4, 8), (["--long"], 8, 20)], ids=["quick", "long"])
def test_workers_run_each_test_once_even_if_one_crashes(tmp_path, arguments, imports, examples):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ntestpaths = sample\npythonpath = '{ROOT}'\n")
    (tmp_path / "sample").mkdir()
    for name in "abcd":
        (tmp_path / "sample" / f"test_{name}.py").write_text(LOGGING_SAMPLE)
    plugins = ["-ptests.support.selection", "-ptests.support.worker_shares"]
    command = [sys.executable, "-m", "pytest", *plugins, "-n2", "--dist=worksteal", *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "2 workers [8 items]" in done.stdout
    assert "1 failed, 7 passed" in done.stdout
    # The replacement of the crashed worker imports as many files as each of the two others.
    assert len(list(tmp_path.glob("import-*"))) == imports + imports // 2
    assert len(list(tmp_path.glob("example-*"))) == 4 * examples


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(
    "fault", ["import pytest\npytestmark = pytest.mark.own_server", "import os\nos._exit(1)"], ids=["usage", "import"]
)
def test_the_quick_run_fails_if_a_worker_ends_before_its_tests(tmp_path, fault):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ntestpaths = sample\npythonpath = '{ROOT}'\n")
    (tmp_path / "sample").mkdir()
    for name, head in (("a", ""), ("b", fault)):
        (tmp_path / "sample" / f"test_{name}.py").write_text(f"{head}\ndef test_nothing(): pass\n")
    plugins = ["-ptests.support.selection", "-ptests.support.worker_shares"]
    command = [sys.executable, "-m", "pytest", *plugins, "-n2", "--max-worker-restart=1"]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).returncode


@pytest.mark.long
@pytest.mark.process
def test_the_other_workers_go_on_after_a_crash_in_the_last_test_of_a_share(tmp_path):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ntestpaths = sample\npythonpath = '{ROOT}'\n")
    (tmp_path / "sample").mkdir()
    (tmp_path / "sample" / "test_a.py").write_text("import os\ndef test_crash(): os._exit(1)\n")
    (tmp_path / "sample" / "test_b.py").write_text(OUTLASTS_A_CRASH)
    (tmp_path / "conftest.py").write_text(NOTES_THE_REPLACEMENT)
    plugins = ["-ptests.support.selection", "-ptests.support.worker_shares", "-ptests.support.packed_reports"]
    command = [sys.executable, "-m", "pytest", *plugins, "-n2"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "1 failed, 2 passed, 1 error" in done.stdout
