"""A pytest plugin that packs the reports which the workers of xdist send.

xdist encodes each field of a report in Python, and a test has three reports. That takes longer than many tests.
"""

import pickle

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable(config):
    data = yield
    return {"packed": pickle.dumps(data)} if data and hasattr(config, "workerinput") else data


@pytest.hookimpl(wrapper=True)
def pytest_report_from_serializable(data):
    if "packed" in data:
        data.update(pickle.loads(data.pop("packed")))
    return (yield)
