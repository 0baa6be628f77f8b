"""The cost of a request in request units.

The base cost and the bytes of a write are known before the request is sent. The bytes read and the store's CPU time are
in the response. A write counts once for each replica of its region.

Source of the rates: pd client/resource_group/controller/config.go; of what is counted: model.go there, and client-go
internal/resourcecontrol/resource_control.go.
"""

import dataclasses
from typing import Final

from google.protobuf.message import DecodeError, Message

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import resource_manager_pb2 as rmpb

_BATCH_PROPORTION: Final = 0.7  # average share of one request in the base cost of its batch
_READ_RU: Final = 1 / 8 + 1 / 2 * _BATCH_PROPORTION
_WRITE_RU: Final = 1.0 + 1.0 * _BATCH_PROPORTION
_READ_BYTE_RU: Final = 1 / (64 * 1024)
_WRITTEN_BYTE_RU: Final = 1 / 1024
_CPU_MS_RU: Final = 1 / 3


@dataclasses.dataclass(slots=True)
class Consumption:
    """Consumed resources and their cost. Sums are reported to PD."""

    rru: float = 0.0
    wru: float = 0.0
    read_bytes: float = 0.0
    write_bytes: float = 0.0
    cpu_ms: float = 0.0
    reads: float = 0.0
    writes: float = 0.0

    @property
    def total(self) -> float:
        """All request units."""
        return self.rru + self.wru

    def add(self, other: Consumption) -> None:
        """Add another consumption to this one."""
        for name in _NAMES:
            setattr(self, name, getattr(self, name) + getattr(other, name))

    def minus(self, other: Consumption) -> Consumption:
        """Return the difference from another consumption."""
        return Consumption(*(getattr(self, name) - getattr(other, name) for name in _NAMES))

    def message(self) -> rmpb.Consumption:
        """Return the protobuf message."""
        return rmpb.Consumption(
            r_r_u=self.rru,
            w_r_u=self.wru,
            read_bytes=self.read_bytes,
            write_bytes=self.write_bytes,
            total_cpu_time_ms=self.cpu_ms,
            kv_read_rpc_count=self.reads,
            kv_write_rpc_count=self.writes,
        )


_NAMES: Final = tuple(field.name for field in dataclasses.fields(Consumption))


def cost_before(written_bytes: int | None, replicas: int = 1) -> Consumption:
    """Return the cost that is known before a request is sent. `written_bytes` is None for reads."""
    if written_bytes is None:
        return Consumption(rru=_READ_RU, reads=1)
    each = _WRITE_RU + _WRITTEN_BYTE_RU * written_bytes
    return Consumption(wru=each * max(replicas, 1), write_bytes=written_bytes, writes=1)


def cost_after(read_bytes: int, cpu_ms: float, *, is_write: bool) -> Consumption:
    """Return the additional cost after the response. The store's CPU time counts for reads only."""
    if is_write:
        cpu_ms = 0.0
    return Consumption(rru=_READ_BYTE_RU * read_bytes + _CPU_MS_RU * cpu_ms, read_bytes=read_bytes, cpu_ms=cpu_ms)


def write_bytes(name: str, request: bytes) -> int:
    """Return the bytes that a request writes, or 0 for requests that are not counted by bytes."""
    if name == "KvPrewrite":
        prewrite = kvrpcpb.PrewriteRequest.FromString(request)
        size = sum(len(one.key) + len(one.value) for one in prewrite.mutations)
        return size + len(prewrite.primary_lock) + sum(map(len, prewrite.secondaries))
    if name == "KvCommit":
        return sum(map(len, kvrpcpb.CommitRequest.FromString(request).keys))
    if name == "KvFlush":
        return sum(len(one.key) + len(one.value) for one in kvrpcpb.FlushRequest.FromString(request).mutations)
    return 0


_WITH_DETAILS: Final[dict[str, type[Message]]] = {"KvGet": kvrpcpb.GetResponse, "KvBatchGet": kvrpcpb.BatchGetResponse}


def read_of_answer(name: str, answer: bytes) -> tuple[int, float]:
    """Return the bytes that a request read and the store's CPU milliseconds, if the response contains them."""
    if name in ("KvScan", "RawScan"):
        return len(answer), 0.0
    if name not in _WITH_DETAILS:
        return 0, 0.0
    try:
        details = _WITH_DETAILS[name].FromString(answer).exec_details_v2  # type: ignore[attr-defined]  # each of these responses has it
    except DecodeError:
        return 0, 0.0
    return details.scan_detail_v2.processed_versions_size, details.time_detail_v2.process_wall_time_ns / 1e6
