"""The fixtures that the tests in this folder use."""

import functools

import pytest

from pytikv.tools.demo import run as demo_run
from tests.support.command_line import run, url

__all__ = ["run", "url"]


@pytest.fixture
def few_questions(monkeypatch):
    """The demo still runs each kind of query, but does not repeat it hundreds of times to measure it."""
    monkeypatch.setattr(demo_run, "DemoPlan", functools.partial(demo_run.DemoPlan, questions=20))
