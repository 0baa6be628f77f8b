"""An error in the library's log fails a simulation, unless the simulation has caused it."""

import logging

import pytest

from pytikv.errors import StorageError
from tests.simulation.disk import DiskFull
from tests.simulation.simulated import errors_logged


@pytest.mark.parametrize(("error", "count"), [(DiskFull("disk full"), 0), (StorageError("bad checksum"), 1)])
def test_only_an_injected_full_disk_is_expected(error, count):
    failures = []
    with errors_logged(failures):
        logging.getLogger("pytikv").error("the store cannot write any more: %s", error)
    assert len(failures) == count
