"""Convert errors to responses: to a region error, or to the field that the response has for errors.

*Region errors* are used for problems of the region or the store, and if the client must know what happened to a write:
another region, an entry over the limit, a timestamp far above PD's, a disk that is full or failed. Everything else is a
text: `error`, an entry of `errors`, or for scans and batch reads a pair for the whole request, in Rust's debug form.

Sources: TiKV src/server/service/kv.rs, src/storage/errors.rs.
"""

import dataclasses
import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from pytikv.codec.envelope import varint
from pytikv.errors import Outcome, StorageError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.shared import SharedFuture
from pytikv.server.regions import RegionError
from pytikv.server.requests import encode
from pytikv.server.storage.concurrency import InvalidMaxTsUpdate
from pytikv.server.storage.errors import FatalRequest, RaftEntryTooLarge, StorageRefusal
from pytikv.server.storage.latches import Hold
from pytikv.server.storage.request_cost import DEADLINE_REASON, DeadlineExceeded
from pytikv.server.storage.txn_waits import Done, Waiting

Refusal = RegionError | InvalidMaxTsUpdate | StorageRefusal | StorageError
"""The errors that a command may raise."""

REFUSALS: Final = (RegionError, InvalidMaxTsUpdate, StorageRefusal, StorageError)
_FATAL: Final = (FatalRequest, InvalidMaxTsUpdate)
_PAIRS: Final = ("pairs", "kvs")

logger: Final = logging.getLogger("pytikv")


class ProposalLost(StorageError):
    """The leadership ended, and no replica will apply the write. Clients may repeat it."""

    def __init__(self) -> None:
        super().__init__("the leadership ended before the write was applied", outcome=Outcome.UNDETERMINED)


def refusal_body(response: Any, error: Refusal, region_id: int) -> bytes:
    """Fill the empty `response` with `error` and serialize it.

    If the request would crash a real TiKV, log an error, because that client must never be used with a real TiKV.
    """
    if isinstance(error, _FATAL):
        logger.error("refused a %s: %s", response.DESCRIPTOR.name.removesuffix("Response"), error)
    region_error = region_error_of(error, region_id)
    if region_error is not None and "region_error" in response.DESCRIPTOR.fields_by_name:
        response.region_error.CopyFrom(region_error)
    elif isinstance(error, StorageRefusal):
        _set_error(response, error.text, error.debug)
    else:
        _set_error(response, str(error), f"Error(Other({str(error)!r}))")
    return encode(response)


def _set_error(response: Any, text: str, debug: str) -> None:
    """Write an error to the response's field for errors. BroadcastTxnStatus has none."""
    fields = response.DESCRIPTOR.fields_by_name
    if "errors" in fields:
        response.errors.add(abort=debug)
    elif "error" not in fields:
        # The responses of some raw reads have no `error` field.
        for name in filter(fields.__contains__, _PAIRS):
            getattr(response, name).add().error.abort = debug
    elif fields["error"].message_type is None:
        response.error = text
    else:
        response.error.abort = debug
        if isinstance(response, kvrpcpb.ScanResponse | kvrpcpb.BatchGetResponse):
            response.pairs.add(error=response.error)


def region_error_of(error: Refusal, region_id: int) -> errorpb.Error | None:
    """Return the region error for `error`, or None if it is reported as a text."""
    if isinstance(error, RegionError):
        return error.error
    text = str(error)
    if isinstance(error, InvalidMaxTsUpdate):
        return errorpb.Error(message=text)
    if isinstance(error, DeadlineExceeded):
        return errorpb.Error(message=text, server_is_busy=errorpb.ServerIsBusy(reason=DEADLINE_REASON))
    if isinstance(error, RaftEntryTooLarge):
        too_large = errorpb.RaftEntryTooLarge(region_id=region_id, entry_size=error.entry_size_bytes)
        return errorpb.Error(message=text, raft_entry_too_large=too_large)
    if isinstance(error, StorageError):
        if error.outcome is Outcome.UNDETERMINED:
            return _undetermined(text)
        if "disk full" in text:
            return errorpb.Error(message=text, disk_full=errorpb.DiskFull(reason=text))
    return None


def _undetermined(text: str) -> errorpb.Error:
    """It is unknown whether the write will survive."""
    return errorpb.Error(message=text, undetermined_result=errorpb.UndeterminedResult(message=text))


def stale_command(text: str) -> errorpb.Error:
    """The request was overtaken by a change of the region. Never use this for a raw write that may still be applied."""
    return errorpb.Error(message=text, stale_command=errorpb.StaleCommand())


def data_is_not_ready(region_id: int, peer_id: int, safe_ts: int, version: int) -> errorpb.Error:
    """A replica cannot respond to a stale read at `version`."""
    not_ready = errorpb.DataIsNotReady(region_id=region_id, peer_id=peer_id, safe_ts=safe_ts)
    return errorpb.Error(message=f"data of region {region_id} is not ready at {version}", data_is_not_ready=not_ready)


def region_error_body(error: errorpb.Error) -> bytes:
    """Return the response to any RPC with a region error, which is field 1 in all responses."""
    data = error.SerializeToString()
    return b"\x0a" + varint(len(data)) + data


def not_durable_body(error: StorageError) -> bytes:
    """Return the response to a write that did not become durable, or to a read that saw such a write."""
    text = str(error)
    return region_error_body(stale_command(text) if isinstance(error, ProposalLost) else _undetermined(text))


# --- results ----------------------------------------------------------------------------------------------------------
# The result of running a command: a response, or what must happen before the response exists.


class Durable(NamedTuple):
    """A response that must wait until the change with `ticket` is durable."""

    body: bytes
    ticket: int


@dataclasses.dataclass(frozen=True, slots=True)
class Blocking:
    """A command that takes long or writes to disk. It has not started, and must run in another thread."""

    run: Callable[[], Result]
    in_turn: bool = dataclasses.field(default=False, kw_only=True)
    """For large writes: those of one client run one after the other, to leave time for other clients."""


@dataclasses.dataclass(frozen=True, slots=True)
class Waits:
    """A request that waits for a lock. Respond to it when `waiting` ends."""

    waiting: Waiting
    finish: Callable[[Done], bytes | Durable]


class Queued:
    """A command that waits for the latches of its keys.

    The command runs in the thread that releases the last latch.
    """

    def __init__(self, hold: Hold, run: Callable[[], Result]) -> None:
        self.result: SharedFuture[Result] = SharedFuture()
        self._hold, self._run = hold, run
        self._is_cancelled = False
        hold.on_turn(self._begin)

    def cancel(self) -> None:
        """Do not run the command, unless it has begun."""
        self._is_cancelled = True

    def _begin(self) -> None:
        if self._is_cancelled:
            self._hold.release()
            return
        try:
            self.result.set_result(self._hold.use(self._run))
        except Exception as error:
            self.result.set_exception(error)


Unfinished = Blocking | Waits | Queued
"""A command without a response yet."""

Result = bytes | Durable | Unfinished
"""A serialized response that may leave at once, or one of the above."""
