"""How `make ranking` measures the cases and chooses the core."""

import array
import subprocess
import sys

import pytest

from tests import rank
from tests.rank import Candidate, choose
from tests.support import branch_recorder, core
from tests.support.paths import ROOT

SAMPLE = """
import subprocess, sys, time
import pytest
from pytikv.codec.tuples import encode

@pytest.fixture(scope="module")
def shared():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.4: pass"], check=True)

@pytest.mark.parametrize("value", [1, 1, "text"], ids=["first", "again", "other"])
def test_encodes(shared, value):
    encode((value,))

@pytest.mark.parametrize("number", range(2))
def test_is_slow(number):
    end = time.process_time() + 0.3
    while time.process_time() < end:
        pass

def test_fails():
    assert False
"""


def test_a_case_is_chosen_by_its_new_branches_in_a_second():
    cases = [
        Candidate("slow", 4.0, [], [2, 4, 6, 8, 10]),
        Candidate("quick", 1.0, [], [2, 4, 6]),
        Candidate("repeats", 1.0, [], [2, 4]),
        Candidate("adds", 1.0, [], [8]),
    ]
    assert choose(cases, {}, 3).ids == ["quick", "adds"]
    assert choose(cases, {}, 100).ids == ["quick", "adds", "slow"]


def test_a_required_case_is_chosen_even_without_time_or_branches():
    cases = [Candidate("useful", 1.0, [], [2]), Candidate("required", 5.0, [], [], is_required=True)]
    assert choose(cases, {}, 2).ids == ["required"]


def test_a_preparation_is_paid_once_and_makes_its_other_cases_cheaper():
    cases = [
        Candidate("first", 1.0, ["file"], range(0, 40, 2)),
        Candidate("second", 1.0, ["file"], [40, 42]),
        Candidate("elsewhere", 1.0, [], [44]),
    ]
    choice = choose(cases, {"file": 5.0}, 7)
    assert (choice.ids, choice.seconds) == (["first", "second"], 7)


def test_a_branch_counts_again_for_a_test_of_its_own_package():
    cases = [Candidate("foreign", 1.0, [], [2, 4, 6]), Candidate("own", 1.0, [], [3]), Candidate("late", 9.0, [], [2])]
    assert choose(cases, {}, 100).ids == ["foreign", "own"]


def test_a_case_of_the_present_core_stays_beside_a_slightly_quicker_one():
    cases = [Candidate("present", 1.2, [], [2]), Candidate("quicker", 1.0, [], [2])]
    assert choose(cases, {}, 100).ids == ["quicker"]
    assert choose(cases, {}, 100, present={"present"}).ids == ["present"]


def test_a_case_pays_for_waiting_but_not_for_a_busy_machine():
    def case(id, cpu_s, wall_s):
        return branch_recorder.Case(id, branch_recorder.Cost(cpu_s, wall_s), [], False, array.array("I"))

    (computes, waits), _ = rank.priced([case("computes", 10.0, 30.0), case("waits", 0.0, 10.0)])
    assert (computes.seconds, waits.seconds) == (10.0, 1.25)


def test_the_stored_ranking_is_as_the_command_writes_it():
    text = rank.STORED.read_text("utf-8")
    assert core.render(core.parse(text)) == text


@pytest.mark.long
@pytest.mark.process
def test_each_case_is_recorded_with_its_own_branches_and_cost(tmp_path):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npythonpath = '{ROOT}'\n")
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    command = [sys.executable, "-m", "pytest", "-ptests.support.branch_recorder", "--record-branches=."]
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    cases, preparations = rank.priced(list(branch_recorder.read(tmp_path)))
    names = [case.id.partition("::test_")[2] for case in cases]
    assert names == ["encodes[again]", "encodes[first]", "encodes[other]", "is_slow[0]"]

    again, first, other, slow = cases
    assert set() < set(again.branches) <= set(first.branches)
    assert set(other.branches) - set(first.branches)
    assert slow.seconds >= 0.3
    (shared,) = [name for name in other.needs if "shared" in name]
    assert preparations[shared] >= 0.35
    assert shared not in slow.needs
