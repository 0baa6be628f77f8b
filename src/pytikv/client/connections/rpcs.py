"""The RPCs of a store that this client uses: field number, response class, and the effect of a repetition.

`slot` is the field number in a BatchCommands message. RPCs without one (RawGetKeyTTL, RawCompareAndSwap, RawChecksum,
SplitRegion, the MVCC calls, UnsafeDestroyRange) are sent as unary calls. Sources: kvproto tikvpb.proto; TiKV
src/server/service/kv.rs, handle_cmd.
"""

import dataclasses
import enum
import re
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv.errors import Outcome, ServerError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

REGION_ERROR: Final = 0x0A
"""The first byte of a response with a region error, which is field 1 in every response."""

_TEXT: Final = 0x12  # field 2: the error of a response, or its pairs, of which the first may hold the error

LAST_REFUSAL: Final = _TEXT
"""A response whose first byte is higher was not refused (`Rpc.is_refused`)."""

_NO_TIMESTAMP: Final = b"Fail to get ts"
# Source: TiKV after 8.5, components/tikv_kv/src/lib.rs (snapshot, ErrorInner::Timeout), src/storage/errors.rs.
_SNAPSHOT_TIMEOUT: Final = re.compile(r"timeout after \S+|(?:\w+\()+Timeout\([^()]+\)+")
_MAX_TIMEOUT_BYTES: Final = 1024
"""A response that reports a timeout is smaller than this, so the pairs of a larger one need no search."""


class Kind(enum.Enum):
    """What a second copy of a request can do, if it arrives late or after the first was executed."""

    READ = "read"  # nothing; replicas may serve it
    PUT = "put"  # it has no version, so it undoes the writes that came in between
    SWAP = "swap"  # the same, and its response would describe the effect of the first copy
    TXN = "txn"  # nothing: the store recognizes it by its start_ts, or refuses its region epoch


@dataclasses.dataclass(frozen=True, slots=True)
class Rpc:
    """One RPC of the service tikvpb.Tikv."""

    name: str
    kind: Kind
    slot: int
    """Its field number in a BatchCommands message, or 0: sent as a unary call."""
    response: Any
    """The class of the response; field 1 of each is `region_error`."""
    path: bytes = b""
    only_leader: bool = False
    """Whether only the leader may serve a read, regardless of the options, because the request reads locks."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "path", b"/tikvpb.Tikv/" + self.name.encode())

    @property
    def is_write(self) -> bool:
        """Whether the request changes data."""
        return self.kind is not Kind.READ

    def may_repeat(self, *, retry_lost_writes: bool, is_forwarded: bool) -> bool:
        """Return whether to send the request again after its response was lost.

        `is_forwarded`: a forwarder may still hold the first copy, and nothing can call that copy back.
        """
        if self.kind is Kind.PUT:
            return retry_lost_writes and not is_forwarded
        return self.kind is not Kind.SWAP

    def is_refused(self, data: bytes) -> bool:
        """Return whether a non-empty response says that the request was not executed and can be repeated."""
        if data[0] == _TEXT:
            return self.lacks_timestamp(data) or self.lacks_snapshot(data)
        return data[0] == REGION_ERROR

    def lacks_snapshot(self, data: bytes) -> bool:
        """Return whether the store gave up waiting for the snapshot with which a request begins."""
        if len(data) > _MAX_TIMEOUT_BYTES or b"imeout" not in data:
            return False
        # The word may also be in a key or a value.
        return any(map(_SNAPSHOT_TIMEOUT.fullmatch, _error_texts(self.read(data))))

    def lacks_timestamp(self, data: bytes) -> bool:
        """Return whether the store got no timestamp for a raw write, as in API v2 while PD is down."""
        return self.kind in (Kind.PUT, Kind.SWAP) and _NO_TIMESTAMP in data

    def read(self, data: bytes) -> Any:
        """Parse a response. Raises ServerError for invalid protobuf; then a write may have been applied."""
        try:
            return self.response.FromString(data)
        except DecodeError:
            outcome = Outcome.UNDETERMINED if self.is_write else Outcome.NOT_APPLIED
            raise ServerError(f"the answer to {self.name} is not valid protobuf", outcome=outcome) from None


def _error_texts(response: Any) -> list[str]:
    """Return the texts of the errors in a response, wherever its kind of response has them."""
    pairs = [*getattr(response, "pairs", ()), *getattr(response, "kvs", ())]
    errors = [getattr(response, "error", ""), *getattr(response, "errors", ())]
    errors += [getattr(pair, "error", "") for pair in pairs]
    return [error if isinstance(error, str) else error.abort for error in errors]


RAW_GET: Final = Rpc("RawGet", Kind.READ, 13, kvrpcpb.RawGetResponse)
RAW_BATCH_GET: Final = Rpc("RawBatchGet", Kind.READ, 14, kvrpcpb.RawBatchGetResponse)
RAW_PUT: Final = Rpc("RawPut", Kind.PUT, 15, kvrpcpb.RawPutResponse)
RAW_BATCH_PUT: Final = Rpc("RawBatchPut", Kind.PUT, 16, kvrpcpb.RawBatchPutResponse)
RAW_DELETE: Final = Rpc("RawDelete", Kind.PUT, 17, kvrpcpb.RawDeleteResponse)
RAW_BATCH_DELETE: Final = Rpc("RawBatchDelete", Kind.PUT, 18, kvrpcpb.RawBatchDeleteResponse)
RAW_SCAN: Final = Rpc("RawScan", Kind.READ, 19, kvrpcpb.RawScanResponse)
RAW_DELETE_RANGE: Final = Rpc("RawDeleteRange", Kind.PUT, 20, kvrpcpb.RawDeleteRangeResponse)
RAW_GET_KEY_TTL: Final = Rpc("RawGetKeyTTL", Kind.READ, 0, kvrpcpb.RawGetKeyTTLResponse)
RAW_COMPARE_AND_SWAP: Final = Rpc("RawCompareAndSwap", Kind.SWAP, 0, kvrpcpb.RawCASResponse)
RAW_CHECKSUM: Final = Rpc("RawChecksum", Kind.READ, 0, kvrpcpb.RawChecksumResponse)
# A plugin may write, so the request is not repeated.
RAW_COPROCESSOR: Final = Rpc("RawCoprocessor", Kind.SWAP, 34, kvrpcpb.RawCoprocessorResponse)

KV_GET: Final = Rpc("KvGet", Kind.READ, 1, kvrpcpb.GetResponse)
KV_SCAN: Final = Rpc("KvScan", Kind.READ, 2, kvrpcpb.ScanResponse)
KV_BATCH_GET: Final = Rpc("KvBatchGet", Kind.READ, 7, kvrpcpb.BatchGetResponse)
KV_BUFFER_BATCH_GET: Final = Rpc("KvBufferBatchGet", Kind.READ, 38, kvrpcpb.BufferBatchGetResponse, only_leader=True)
KV_SCAN_LOCK: Final = Rpc("KvScanLock", Kind.READ, 9, kvrpcpb.ScanLockResponse, only_leader=True)
MVCC_GET_BY_KEY: Final = Rpc("MvccGetByKey", Kind.READ, 0, kvrpcpb.MvccGetByKeyResponse, only_leader=True)
MVCC_GET_BY_START_TS: Final = Rpc("MvccGetByStartTs", Kind.READ, 0, kvrpcpb.MvccGetByStartTsResponse, only_leader=True)
KV_PREWRITE: Final = Rpc("KvPrewrite", Kind.TXN, 3, kvrpcpb.PrewriteResponse)
KV_COMMIT: Final = Rpc("KvCommit", Kind.TXN, 4, kvrpcpb.CommitResponse)
KV_BATCH_ROLLBACK: Final = Rpc("KvBatchRollback", Kind.TXN, 8, kvrpcpb.BatchRollbackResponse)
KV_RESOLVE_LOCK: Final = Rpc("KvResolveLock", Kind.TXN, 10, kvrpcpb.ResolveLockResponse)
KV_DELETE_RANGE: Final = Rpc("KvDeleteRange", Kind.PUT, 12, kvrpcpb.DeleteRangeResponse)
KV_PESSIMISTIC_LOCK: Final = Rpc("KvPessimisticLock", Kind.TXN, 23, kvrpcpb.PessimisticLockResponse)
KV_PESSIMISTIC_ROLLBACK: Final = Rpc("KVPessimisticRollback", Kind.TXN, 24, kvrpcpb.PessimisticRollbackResponse)
KV_CHECK_TXN_STATUS: Final = Rpc("KvCheckTxnStatus", Kind.TXN, 25, kvrpcpb.CheckTxnStatusResponse)
KV_TXN_HEART_BEAT: Final = Rpc("KvTxnHeartBeat", Kind.TXN, 26, kvrpcpb.TxnHeartBeatResponse)
KV_CHECK_SECONDARY_LOCKS: Final = Rpc("KvCheckSecondaryLocks", Kind.TXN, 33, kvrpcpb.CheckSecondaryLocksResponse)
KV_FLUSH: Final = Rpc("KvFlush", Kind.TXN, 37, kvrpcpb.FlushResponse)
SPLIT_REGION: Final = Rpc("SplitRegion", Kind.TXN, 0, kvrpcpb.SplitRegionResponse)
UNSAFE_DESTROY_RANGE: Final = Rpc("UnsafeDestroyRange", Kind.PUT, 0, kvrpcpb.UnsafeDestroyRangeResponse)

_ALL: Final = tuple(value for value in globals().copy().values() if isinstance(value, Rpc))
UNVERSIONED_PD_WRITES: Final = ("DeleteGCBarrier", "SetGCBarrier", "UpdateServiceGCSafePoint")
"""The requests to PD whose late copy undoes a later request, like those of `Kind.PUT`."""
_PD_WRITES: Final = (
    *UNVERSIONED_PD_WRITES,
    "AdvanceGCSafePoint",
    "AdvanceTxnSafePoint",
    "ScatterRegion",
    "Txn",  # of PD's etcd
    "UpdateGCSafePoint",
)
_WRITES: Final = frozenset((*(rpc.name for rpc in _ALL if rpc.is_write), *_PD_WRITES))

NAME_OF_SLOT: Final = {rpc.slot: rpc.name for rpc in _ALL if rpc.slot}


def is_write_name(name: str) -> bool:
    """Return whether the RPC of a store or of PD with this name may change data."""
    return name in _WRITES
