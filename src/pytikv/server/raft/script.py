"""Old path of `pytikv.tools.simulation.raft_script`."""

from pytikv.tools.simulation.raft_script import *  # noqa: F403
