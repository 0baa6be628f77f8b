"""The fixtures that the tests in this folder use."""

from tests.support.places import place
from tests.support.serving import serving
from tests.support.txn_world import node, store, world

__all__ = ["node", "place", "serving", "store", "world"]
