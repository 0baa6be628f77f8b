"""The fixtures that the tests in this folder use."""

from tests.support.crowds import sim
from tests.support.recording_sink import recorder

__all__ = ["recorder", "sim"]
