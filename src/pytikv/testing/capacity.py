"""Old path of `pytikv.tools.simulation.capacity`."""

from pytikv.tools.simulation.capacity import *  # noqa: F403
