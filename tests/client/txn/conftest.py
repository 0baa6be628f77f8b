"""The fixtures that the tests in this folder use."""

from tests.support.server_process import start_server
from tests.support.txn_world import node, store, world

__all__ = ["node", "start_server", "store", "world"]
