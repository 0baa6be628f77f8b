"""The fixtures that the tests in this folder use."""

from tests.support.model_cluster import make_model, model
from tests.support.txn_world import node, store, world

__all__ = ["make_model", "model", "node", "store", "world"]
