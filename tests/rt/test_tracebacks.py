"""A copy of an error references no frames, whichever libraries the process has imported."""

import copyreg

import pytest

import pytikv
from pytikv.rt.tracebacks import bare_copy, to_raise


@pytest.fixture(params=["plain", "tblib"])
def caught(request, monkeypatch):
    """An error with a traceback, a cause and a context. Dask registers tblib for all exception classes."""
    if request.param == "tblib":
        support = pytest.importorskip("tblib.pickling_support")
        monkeypatch.setitem(copyreg.dispatch_table, pytikv.ConnectionFailed, support.pickle_exception)
    try:
        try:
            raise OSError("reset")
        except OSError as cause:
            raise pytikv.ConnectionFailed("the connection is closed") from cause
    except pytikv.ConnectionFailed as error:
        error.outcome = pytikv.Outcome.UNDETERMINED
        return error


def test_a_bare_copy_has_only_the_message_and_the_attributes(caught):
    error = bare_copy(caught)
    assert (error.__traceback__, error.__cause__, error.__context__) == (None, None, None)
    assert (type(error), str(error), error.outcome) == (type(caught), str(caught), pytikv.Outcome.UNDETERMINED)
    assert caught.__traceback__ is not None


def test_a_copy_to_raise_also_has_the_cause(caught):
    error = to_raise(caught)
    assert (error.__traceback__, error.__cause__, error.__context__) == (None, caught.__cause__, None)
