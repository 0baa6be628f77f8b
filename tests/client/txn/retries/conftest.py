"""The fixtures that the tests in this folder use."""

from tests.support.crowds import sim, sim_with_deaths
from tests.support.recording_sink import recorder

__all__ = ["recorder", "sim", "sim_with_deaths"]
