"""Fields whose names are not ASCII keep their values in a process that reads before it writes."""

import dataclasses
import json
import subprocess
import sys

import pytest

from pytikv.model.records.partial_records import convert_partially
from tests.support import international_names


@pytest.mark.process
def test_a_fresh_process_reads_what_another_has_written(tmp_path):
    def run(step):
        command = [sys.executable, "-P", international_names.__file__, step, str(tmp_path)]
        return subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout

    run("write")
    outcomes = json.loads(run("read"))
    assert {label.split()[0] for label in outcomes} == international_names.KINDS.keys()
    assert {label: outcome for label, outcome in outcomes.items() if outcome != "kept"} == {}


def test_a_stored_value_is_converted_before_its_class_has_a_decoder():
    # Equal strings that are built separately do not share their cached UTF-8 form.
    declared, stored = (f"gr\N{LATIN SMALL LETTER O WITH DIAERESIS}sse_{id(convert_partially)}" for _ in range(2))
    cls = dataclasses.make_dataclass("Inner", [(declared, int, 0)])
    assert convert_partially([{stored: 37}], list[cls] | None) == [cls(37)]
