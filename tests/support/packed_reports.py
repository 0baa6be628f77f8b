"""A pytest plugin that lets the workers of xdist send fewer reports, and packs them.

xdist encodes each field of a report in Python, and a test has three reports. That takes longer than many tests.
"""

import pickle

import pytest
from _pytest import runner

_NOTABLE_S = 0.1
"""`--durations` lists a setup or teardown from this duration on."""


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        return
    patch, call_and_report = pytest.MonkeyPatch(), runner.call_and_report
    config.add_cleanup(patch.undo)

    def call_and_report_if_notable(item, when, log=True, **options):
        report = call_and_report(item, when, False, **options)
        if log and (when == "call" or not report.passed or report.sections or report.duration >= _NOTABLE_S):
            item.ihook.pytest_runtest_logreport(report=report)
        return report

    patch.setattr(runner, "call_and_report", call_and_report_if_notable)


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable(config):
    data = yield
    return {"packed": pickle.dumps(data)} if data and hasattr(config, "workerinput") else data


@pytest.hookimpl(wrapper=True)
def pytest_report_from_serializable(data):
    if "packed" in data:
        data.update(pickle.loads(data.pop("packed")))
    return (yield)
