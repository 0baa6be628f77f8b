"""`connect` within a block that has a deadline."""

import pytest

import pytikv
from tests.project.docs.examples import closed_address

pytestmark = pytest.mark.python_version


def test_a_connect_that_runs_out_of_time_has_written_nothing_and_may_be_repeated():
    with closed_address() as address, pytest.raises(pytikv.TikvError) as caught, pytikv.deadline(0.05):
        pytikv.RawClient.connect(f"tikv://{address}")
    assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
    assert caught.value.retryable
