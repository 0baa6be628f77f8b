"""Which cases `make test`, `make test-long` and the targets for other environments run."""

import itertools
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support import core
from tests.support.cases import covering
from tests.support.paths import ROOT

SAMPLE = """
import pytest
from tests.support.cases import seed_cases

@pytest.mark.parametrize("letter", "ab")
def test_ranked(letter): ...

@pytest.mark.parametrize("letter", "ab")
def test_with_other_ids(letter): ...

def test_left_out(): ...

@pytest.mark.parametrize("letter", "ab")
def test_new(letter): ...

@pytest.mark.long
def test_long(): ...

@pytest.mark.long
@pytest.mark.core
def test_long_in_core(): ...

@pytest.mark.parametrize("seed", seed_cases(2, in_ci=1))
def test_seeds(seed): ...

@pytest.mark.sim
def test_checker(): ...
"""
NOTES_ITS_IMPORT = """
import pathlib, pytest
pathlib.Path(f"{__name__}.imported").touch()

def test_old(): ...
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


@pytest.fixture
def sample(tmp_path):
    """The folder of the tests of a small project, whose ranking is empty."""
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ntestpaths = sample\npythonpath = . '{ROOT}'\n")
    (tmp_path / "sample").mkdir()
    (tmp_path / "sample" / "core.txt").touch()
    return tmp_path / "sample"


def run_pytest(sample, *arguments):
    plugins = [f"-ptests.support.{name}" for name in ("selection", "core", "environments", "worker_shares")]
    command = [sys.executable, "-m", "pytest", *plugins, *arguments]
    return subprocess.run(command, cwd=sample.parent, capture_output=True, text=True, check=False)


def collected(sample, *arguments):
    done = run_pytest(sample, "--collect-only", "-q", *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return [line.partition("::test_")[2] for line in done.stdout.splitlines() if "::" in line]


def imported(sample):
    return sorted(path.stem for path in sample.parent.glob("*.imported"))


@pytest.mark.long
@pytest.mark.process
def test_the_core_has_the_ranked_and_the_unknown_cases_and_a_selection_runs_whole(sample):
    (sample / "test_sample.py").write_text(SAMPLE)
    ranked = ["test_ranked[b]", "test_with_other_ids[z]", "test_long_in_core"]
    entry = core.Entry(ranked, {core.digest("test_left_out"), core.digest("test_seeds")})
    (sample / "core.txt").write_text(core.render({"sample/test_sample.py": entry}))
    in_core = collected(sample)
    assert in_core == ["ranked[b]", "with_other_ids[a]", "with_other_ids[b]", "new[a]", "new[b]", "long_in_core"]
    whole = collected(sample, "sample")
    assert set(whole) == {*in_core, "ranked[a]", "left_out", "seeds[0]"}
    assert collected(sample, "-ktest") == collected(sample, "--lf") == whole
    assert set(collected(sample, "--long")) == {*whole, "long"}
    assert collected(sample, "--long", "--sim", "-msim") == ["seeds[1]", "checker"]


@pytest.mark.long
@pytest.mark.process
def test_the_core_imports_a_file_that_it_leaves_out_only_if_that_has_a_new_test(sample):
    (sample / "test_same.py").write_text(NOTES_ITS_IMPORT)
    (sample / "test_grown.py").write_text(NOTES_ITS_IMPORT + "def test_new(): ...")
    (sample / "test_unknown.py").write_text(NOTES_ITS_IMPORT)
    entry = core.Entry(left_out={core.digest("test_old")})
    (sample / "core.txt").write_text(core.render({"sample/test_same.py": entry, "sample/test_grown.py": entry}))
    assert collected(sample) == ["new", "old"]
    assert imported(sample) == ["test_grown", "test_unknown"]


@pytest.mark.long
@pytest.mark.process
def test_a_run_for_another_environment_imports_only_the_marked_files_and_folders(sample):
    # If this file had the marks in full, the runs of the real tests would import it.
    mark = "pytest.mark.{}".format
    (sample / "folder").mkdir()
    (sample / "folder" / "__init__.py").write_text(f"import pytest\npytestmark = {mark('protobuf_runtime')}")
    (sample / "folder" / "test_inside.py").write_text(NOTES_ITS_IMPORT)
    (sample / "__init__.py").touch()
    (sample / "test_marked.py").write_text(NOTES_ITS_IMPORT + f"@{mark('protobuf_release')}\ndef test_marked(): ...")
    (sample / "test_other.py").write_text(NOTES_ITS_IMPORT + f"pytestmark = {mark('windows')}")
    assert collected(sample, "-m", "protobuf_runtime or protobuf_release") == ["old", "marked"]
    assert imported(sample) == ["sample.folder.test_inside", "sample.test_marked"]


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(("arguments", "imports", "examples"), [([], 4, 8), (["--long"], 8, 20)], ids=["quick", "long"])
def test_workers_run_each_test_once_even_if_one_crashes(tmp_path, sample, arguments, imports, examples):
    for name in "abcd":
        (sample / f"test_{name}.py").write_text(LOGGING_SAMPLE)
    done = run_pytest(sample, "-n2", "--dist=worksteal", *arguments)
    assert "1 failed, 7 passed" in done.stdout
    # The replacement of the crashed worker imports as many files as each of the two others.
    assert len(list(tmp_path.glob("import-*"))) == imports + imports // 2
    assert len(list(tmp_path.glob("example-*"))) == 4 * examples


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(
    "fault", ["import pytest\npytestmark = pytest.mark.own_server", "import os\nos._exit(1)"], ids=["usage", "import"]
)
def test_the_quick_run_fails_if_a_worker_ends_before_its_tests(sample, fault):
    for name, head in (("a", ""), ("b", fault)):
        (sample / f"test_{name}.py").write_text(f"{head}\ndef test_nothing(): pass\n")
    assert run_pytest(sample, "-n2", "--max-worker-restart=1").returncode


@pytest.mark.long
@pytest.mark.process
def test_the_other_workers_go_on_after_a_crash_in_the_last_test_of_a_share(tmp_path, sample):
    (sample / "test_a.py").write_text("import os\ndef test_crash(): os._exit(1)\n")
    (sample / "test_b.py").write_text(OUTLASTS_A_CRASH)
    (tmp_path / "conftest.py").write_text(NOTES_THE_REPLACEMENT)
    done = run_pytest(sample, "-ptests.support.packed_reports", "-n2")
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "1 failed, 2 passed, 1 error" in done.stdout
