"""A store that is cut off from the leaders passes health checks and accepts replica reads, but never completes them."""

from typing import Any

import pytest

from pytikv.wire.errors import RpcError, Status


@pytest.mark.parametrize("replica_read", ["follower", "mixed"])
def test_few_reads_wait_for_a_cut_off_follower(model: Any, replica_read: str) -> None:
    kv = model.client(replica_read=replica_read)
    kv.put(b"k", b"1")

    def fault(address: str, name: str, request: Any) -> Any:
        if address != "store3:20160" or not request.context.replica_read:
            return None
        model.rt.clock += request.context.max_execution_duration_ms / 1000
        return RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline")

    model.fault = fault
    slow = 0
    ends_at = model.rt.now() + 60.0
    while model.rt.now() < ends_at:
        began = model.rt.now()
        assert kv.get(b"k") == b"1"
        slow += model.rt.now() - began > 1.0
        model.rt.clock += 0.05
    assert 1 <= slow <= 5
