"""The fixed seeds of the differential test, and proof that it notices faults and reports them usably."""

import re
import sys
import types

import pytest

from pytikv.model import Column
from tests.application.record_kinds import limits
from tests.application.record_kinds.runs import run_records, shrunk
from tests.support.paths import ROOT

FOLDER = ROOT / "tests/application/record_kinds"
MODEL = ("cells", "conditions", "fields", "limits", "reference", "steps")


def test_a_short_seed_agrees_with_plain_python():
    outcome = run_records(4, steps=10)
    assert outcome.ok, outcome.describe()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_all_variants_agree_with_plain_python(seed):
    # Protobuf has the most code of its own, so it gets more seeds.
    outcome = run_records(seed, kinds=limits.KINDS if seed < 4 else ["protobuf"])
    assert outcome.ok, outcome.describe()
    # A table that refuses most rows would compare little.
    assert outcome.counts()["compared"] > 2 * outcome.counts()["refused as expected"]


@pytest.mark.sim
@pytest.mark.long
def test_a_fault_is_found_and_shrunk_to_a_program_that_shows_it(monkeypatch, capsys):
    monkeypatch.setattr(Column, "__ne__", Column.__eq__)
    outcomes = (run_records(seed, kinds=["dataclass"]) for seed in range(20))
    finding = shrunk(next(one for outcome in outcomes for one in outcome.findings if _is_wrong_count_or_keys(one)))
    assert finding.case.rules == []
    assert len(finding.case.stored) == 1

    program = types.ModuleType("reproduction")
    monkeypatch.setitem(sys.modules, program.__name__, program)
    exec(finding.describe(), vars(program))
    program.db.close()
    assert capsys.readouterr().out.strip() == finding.found != finding.expected


def _is_wrong_count_or_keys(finding):
    step = finding.case.step
    return finding.verdict == "wrong" and step is not None and step.source.endswith(("count(db)", "('id').all(db)"))


@pytest.mark.sim
@pytest.mark.long
def test_a_refusal_fails_the_test_unless_it_is_documented(monkeypatch):
    monkeypatch.setitem(limits.documented_limits(), "covering", [])
    outcomes = (run_records(seed, steps=0, kinds=["struct"]) for seed in range(20))
    failed = next(outcome for outcome in outcomes if not outcome.ok)
    assert re.search(r"(?s)keys='text'.*covering=.*# refused: struct, text keys", failed.describe())


def test_the_reference_model_imports_nothing_of_pytikv():
    for name in MODEL:
        imported = re.findall(
            r"^ *(?:from|import) ((?:pytikv|tests)\S*)", (FOLDER / f"{name}.py").read_text("utf-8"), re.M
        )
        allowed = {
            "tests.support.paths",
            "tests.application.record_kinds",
            *(f"tests.application.record_kinds.{n}" for n in MODEL),
        }
        assert set(imported) <= allowed


def test_the_reference_model_has_exactly_the_documented_limits():
    source = "".join((FOLDER / f"{name}.py").read_text("utf-8") for name in MODEL)
    documented = limits.documented_limits()
    assert set(re.findall(r'_limit\("(.+?)"\)', source)) == documented.keys()
    assert {trait for choices in documented.values() for needed in choices for trait in needed} <= limits.TRAITS
