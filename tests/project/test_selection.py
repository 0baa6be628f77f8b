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
        *("first[x]", "first[y]", "second[x]", "third[y]", "partly_long[1]"),
    ]
    assert len({*quick, *long}) == 17
    assert set(quick) & set(long) == {"partly_long[1]"}
    assert len(narrowed) == 13
