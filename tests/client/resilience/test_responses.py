"""Guards read only the region error of a store's response, whatever else the response holds."""

import os
import subprocess
import sys

import pytest

from pytikv.client.connections import rpcs
from pytikv.client.resilience.guard import _is_busy

pytestmark = pytest.mark.protobuf_runtime


@pytest.mark.parametrize("rpc", rpcs._ALL, ids=lambda rpc: rpc.name)
def test_a_busy_store_is_recognized_in_the_response_to_every_rpc(rpc):
    busy, moved = rpc.response(), rpc.response()
    busy.region_error.server_is_busy.reason = "full" * 100
    moved.region_error.not_leader.region_id = 1
    no_text = b"\x12\x02\xff\xfe"
    assert _is_busy(busy.SerializeToString() + no_text)
    assert not _is_busy(moved.SerializeToString() + no_text)
    assert not _is_busy(busy.SerializeToString()[:2])


PROGRAM = """
import sys, pytikv
with pytikv.TransactionClient.connect(sys.argv[1], breaker=True, bulkhead=64, retry_budget=0.1) as db:
    db.run(lambda txn: txn.put(b"k", b"v"))
    assert db.snapshot().get(b"k") == b"v"
"""


@pytest.mark.long
@pytest.mark.process
def test_guards_work_with_the_pure_python_protobuf(new_place):
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    subprocess.run([sys.executable, "-c", PROGRAM, new_place("served v2").url], env=environment, check=True)
