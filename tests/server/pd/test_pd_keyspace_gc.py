"""Keyspaces with `gc_management_type=keyspace_level` have their own safe points and barriers, which stores ignore."""

import pytest

from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.keyspaces import with_config

OWN = {"gc_management_type": "keyspace_level"}


def open_pd(engine) -> PdServer:
    return PdServer(EngineMeta(engine), time=lambda: 1000.0, getrandbits=lambda bits: 1)


def test_the_state_is_separate_from_the_clusters(with_server):
    async def body(calls):
        scope = pdpb.KeyspaceScope(keyspace_id=calls.server.pd.create_keyspace("own", OWN).id)
        barrier = pdpb.SetGCBarrierRequest(keyspace_scope=scope, barrier_id="br", barrier_ts=9, ttl_seconds=60)
        await calls.pd("SetGCBarrier", barrier)
        moved = await calls.pd("AdvanceTxnSafePoint", pdpb.AdvanceTxnSafePointRequest(keyspace_scope=scope, target=12))
        assert moved.new_txn_safe_point == 9
        await calls.pd("AdvanceGCSafePoint", pdpb.AdvanceGCSafePointRequest(keyspace_scope=scope, target=7))
        assert (await calls.pd("GetGCSafePoint", pdpb.GetGCSafePointRequest())).safe_point == 0, "stores ask this"
        moved = await calls.pd("AdvanceTxnSafePoint", pdpb.AdvanceTxnSafePointRequest(target=20))
        assert moved.new_txn_safe_point == 20, "the keyspace's barrier does not hold the cluster back"

        states = (await calls.pd("GetAllKeyspacesGCStates", pdpb.GetAllKeyspacesGCStatesRequest())).gc_states
        found = {
            state.keyspace_scope.keyspace_id: (state.is_keyspace_level_gc, state.txn_safe_point, state.gc_safe_point)
            for state in states
        }
        assert found[NULL_KEYSPACE_ID] == (False, 20, 0)
        assert found[0] == (False, 0, 0)
        assert found[scope.keyspace_id] == (True, 9, 7)
        own = (await calls.pd("GetGCState", pdpb.GetGCStateRequest(keyspace_scope=scope))).gc_state
        assert (own.keyspace_scope, [barrier.barrier_id for barrier in own.gc_barriers]) == (scope, ["br"])
        deleted = await calls.pd("DeleteGCBarrier", pdpb.DeleteGCBarrierRequest(keyspace_scope=scope, barrier_id="br"))
        assert deleted.deleted_barrier_info.barrier_ts == 9

    with_server(body)


def test_the_state_survives_restarts():
    engine = MemoryEngine()
    pd = open_pd(engine)
    own = pd.create_keyspace("own", OWN).id
    pd.advance_txn_safe_point(7, own)
    pd.set_gc_barrier("br", 9, 60, own)
    again = open_pd(engine)
    assert again.advance_txn_safe_point(12, own).new == 9
    assert again.gc_states.txn_safe_point == 0


def test_only_a_new_keyspace_can_get_its_own_state():
    pd = open_pd(MemoryEngine())
    pd.create_keyspace("shared")
    with pytest.raises(PdError, match="ErrUnsupportedOperationInKeyspace"):
        pd.change_keyspace("shared", lambda meta: with_config(meta, OWN))
