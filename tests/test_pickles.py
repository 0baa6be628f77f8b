"""Results and errors that a released version pickled, for example into a job queue, still load."""

import base64
import json
import pickle
import typing
from pathlib import Path

import pytest

import pytikv
from pytikv.client.txn.backend import GcState
from pytikv.model import CheckReport, Problem
from pytikv.model.bulk import LoadReport, Refused
from pytikv.model.regions import TablePart

# Each commit pickled the list that the first test unpacks.
PICKLES = json.loads(Path(__file__).with_name("released_pickles.json").read_text())


@pytest.mark.parametrize("commit", PICKLES)
def test_pickles_of_a_release_load(commit):
    check, load, part, error, gc_state = pickle.loads(base64.b64decode(PICKLES[commit]))
    assert check == CheckReport(rows=3, found=1, problems=[Problem("missing", "age", b"k", b"v")])
    assert load == LoadReport(rows=7)
    assert part == TablePart("user", "f", 5, b"h", b"a", b"z")
    assert (type(error), error.outcome) == (pytikv.DeadlineExceeded, pytikv.Outcome.UNDETERMINED)
    assert gc_state == GcState(0, 0, "")


@pytest.mark.parametrize(
    "value", [LoadReport(notes=["cp1252"], duplicates=2), Problem("unreadable", "", b"k", None, 1, "no age")]
)
def test_newer_fields_keep_their_values(value):
    assert pickle.loads(pickle.dumps(value)) == value


def test_the_report_of_a_load_is_pickled_by_the_names_that_releases_know():
    pickled = pickle.dumps(LoadReport(errors=[Refused(2, "no age")]), protocol=2)
    assert b"pytikv.model.bulk\nLoadReport" in pickled
    assert b"pytikv.model.bulk\nRefused" in pickled
    assert typing.get_type_hints(LoadReport)["error"] == pytikv.TikvError | None
