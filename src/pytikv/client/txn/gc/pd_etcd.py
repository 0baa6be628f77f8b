"""Garbage collection data in PD's etcd, which TiDB and older PDs use. etcd listens on PD's port.

* The transaction safe point, a decimal number. Newer PDs write this key themselves (`pd_gc`). With older PDs, the
  client that collects garbage writes the key for all readers.
* The signs of TiDB, which collects the garbage of its cluster or keyspace itself. The list of its servers is empty
  while they restart, but its schema version stays for good.

A keyspace with its own safe points has both under a prefix. The functions raise like `PdClient`. Sources: client-go
tikv/compatible_txn_safe_point_loader.go, PD pkg/utils/keypath; TiDB pkg/ddl/util; etcd api/etcdserverpb.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.pd.client import PdClient
from pytikv.client.pd.etcd import call_etcd, read_range
from pytikv.errors import UnsupportedByServer
from pytikv.proto import etcdserverpb_pb2 as etcd

_SAFE_POINT: Final = "/tidb/store/gcworker/saved_safe_point"
_TIDB_SERVERS: Final = "/tidb/server/info/"
_TIDB_SCHEMA: Final = "/tidb/ddl/global_schema_version"


async def txn_safe_point(pd: PdClient, deadline: float) -> int:
    """Return the cluster's transaction safe point, or 0 if there is none yet."""
    return (await _saved(pd, deadline))[0]


async def raise_txn_safe_point(pd: PdClient, target: int, deadline: float) -> int:
    """Raise the safe point to at least `target` and return the resulting safe point."""
    while True:
        safe_point, revision = await _saved(pd, deadline)
        if safe_point >= target:
            return safe_point
        key = _SAFE_POINT.encode()
        put = etcd.PutRequest(key=key, value=str(target).encode())
        unchanged = etcd.Compare(target=etcd.Compare.MOD, key=key, mod_revision=revision)
        request = etcd.TxnRequest(compare=[unchanged], success=[etcd.RequestOp(request_put=put)])
        await call_etcd(pd, "Txn", request, etcd.TxnResponse.FromString, deadline)


async def has_tidb(pd: PdClient, keyspace_id: int | None, deadline: float) -> bool:
    """Return whether TiDB uses the keyspace (None: the cluster without keyspaces), even if TiDB is not running."""
    prefix = "" if keyspace_id is None else f"/keyspaces/tidb/{keyspace_id}"
    servers = prefix + _TIDB_SERVERS
    try:
        if await read_range(pd, prefix + _TIDB_SCHEMA, deadline):
            return True
        # The range covers the prefix, because "0" comes directly after "/".
        return bool(await read_range(pd, servers, deadline, end=servers[:-1] + "0"))
    except UnsupportedByServer:
        return False


async def _saved(pd: PdClient, deadline: float) -> tuple[int, int]:
    """Return the safe point and the revision of its last change."""
    for pair in await read_range(pd, _SAFE_POINT, deadline):
        return int(pair.value or b"0"), pair.mod_revision
    return 0, 0
