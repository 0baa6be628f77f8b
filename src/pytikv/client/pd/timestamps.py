"""Timestamps from PD, over one stream, with one request at a time for all waiting callers.

The first caller requests timestamps for all that arrived meanwhile; the others wait for theirs (`rt.shared.Combiner`).
So 64 threads or tasks cost only a few requests. A request serves at most 10,000 callers. PD returns the *last*
timestamp of the block: the i-th of `count` (from 0) has the logical part `last - count + 1 + i`, in steps of
`1 << suffix_bits`.

The client asks for two timestamps for each caller and uses the second. Async commit and 1PC commit at a timestamp that
somebody used, plus one. So no transaction of this client begins at such a commit timestamp, where a rollback would have
no record and stop TiKV's change feed (`watch.feed`).

Every timestamp is larger than all earlier timestamps of this client, across streams and leaders. If PD's response is
not larger (its clock or storage was set back), or has a wrong count or a negative start, the call raises ServerError
without a retry, because the oracle is broken. Other failures (a lost leader, a closed stream) are retried until the
caller's deadline.

The local clock is only used for the age of the cached low-resolution timestamp.

Sources: pd client/clients/tso; client-go oracle/oracles/pd.go.
"""

import functools
from typing import Final

from google.protobuf.message import DecodeError

from pytikv._support.interrupts import pass_interrupt
from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer, BackoffKind, RetryRules
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.pd.members import OtherCluster
from pytikv.client.pd.status import check_header, fatal_status, reason_to_wait
from pytikv.client.pd.stream import PdSource, PdStream
from pytikv.client.resilience.guard import Guards, Refused
from pytikv.errors import (
    CircuitOpen,
    ConnectionFailed,
    DeadlineExceeded,
    InvalidArgument,
    Overloaded,
    ServerError,
    TikvError,
)
from pytikv.observe.telemetry import as_step, current_record
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.forks import notice_fork
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import Combiner
from pytikv.rt.tracebacks import bare_copy, to_keep
from pytikv.types import LOGICAL_BITS, MAX_TIMESTAMP, Timestamp
from pytikv.wire.errors import RpcError

MAX_BATCH: Final = 10_000
TSO_PATH: Final = b"/pdpb.PD/Tso"
_CACHED_REQUESTS: Final = 256
_MARGIN_S: Final = 0.01
_MAX_INT64: Final = (1 << 63) - 1


@functools.lru_cache(_CACHED_REQUESTS)
def _request(cluster_id: int, count: int) -> bytes:
    return pdpb.TsoRequest(header=pdpb.RequestHeader(cluster_id=cluster_id), count=count).SerializeToString()


class TsoClient:
    """The timestamp oracle of one cluster. Safe for threads and tasks."""

    def __init__(
        self,
        rt: Runtime,
        pool: ConnectionPool,
        source: PdSource,
        *,
        timeout_s: float = 3.0,
        rules: RetryRules | None = None,
        guards: Guards | None = None,
    ) -> None:
        self._rt = rt
        self._rules = rules
        self._source = source
        self._timeout_s = timeout_s
        self._stream = PdStream(rt, pool, source, TSO_PATH, guards)
        self._combiner: Combiner[float, Timestamp] = Combiner(rt, self._flush, max_batch=MAX_BATCH, keeps_time=True)
        self._latest = (Timestamp(0), float("-inf"))
        """The latest timestamp, and when it arrived."""

    @property
    def waiting(self) -> int:
        """The number of calls that wait for the next request."""
        return self._combiner.waiting

    async def get(self, deadline: float, is_step: bool = False) -> Timestamp:
        """Return a new timestamp that is larger than all earlier timestamps.

        Raises ConnectionFailed if PD cannot be reached in time, and ServerError if PD's time went back. `is_step`: the
        wait is already being recorded as a step of the call.
        """
        if current_record() is not None and not is_step:
            return await as_step(self._rt.now, "tso", "wait", self.get(deadline, is_step=True))
        backoffer: Backoffer | None = None
        while True:
            kind: BackoffKind | None = None
            try:
                return await self._combiner.submit(deadline, deadline)
            except Refused as error:
                # If the request has failed before, there is no other leader to try.
                if backoffer is not None:
                    raise bare_copy(error.error) from error
                cause: object = to_keep(error)
            except RpcError as error:
                fatal = fatal_status(error, "Tso", "PD")
                if isinstance(fatal, OtherCluster):
                    backoffer = backoffer or self._backoffer(deadline)
                    await self._source.leave_other_cluster(fatal, backoffer)
                    continue
                if fatal is not None:
                    raise fatal from error
                cause, kind = f"Tso at PD: {error}", reason_to_wait(error)
            except OtherCluster as error:
                backoffer = backoffer or self._backoffer(deadline)
                await self._source.leave_other_cluster(bare_copy(error), backoffer)
                continue
            except CircuitOpen as error:
                # The breakers of all members are open.
                raise bare_copy(error) from error
            except (ConnectionFailed, Overloaded, DeadlineExceeded) as error:
                if backoffer is not None and isinstance(error, DeadlineExceeded) and deadline <= self._rt.now():
                    # The last attempt may have had no time, so only the earlier ones tell what is wrong.
                    raise backoffer.exhausted(to_keep(error)) from error
                if deadline - self._rt.now() <= _MARGIN_S:
                    # The error is copied because all waiting callers got the same object.
                    raise bare_copy(error) from error
                cause = to_keep(error)
            except TikvError as error:
                raise bare_copy(error) from error
            except TimeoutError:
                pass_interrupt()
                raise (backoffer or self._backoffer(deadline)).exhausted("PD returned no timestamp in time") from None
            is_first, backoffer = backoffer is None, backoffer or self._backoffer(deadline)
            if is_first and kind is None and self._rt.now() < deadline:
                # The first retry is immediate, because there often is a new leader already.
                backoffer.note(cause)
            else:
                await backoffer.backoff(kind or backoff.PD_RPC, cause)

    async def get_shared(self, deadline: float) -> Timestamp:
        """Like `get`, but all callers that one response serves get its last timestamp."""
        await self.get(deadline)
        return self._latest[0]

    async def low_resolution(self, max_age_s: float, deadline: float) -> Timestamp:
        """Return a timestamp that is at most `max_age_s` old, if possible from memory."""
        notice_fork()
        timestamp, at = self._latest
        if self._rt.now() - at <= max_age_s:
            return timestamp
        return await self.get(deadline)

    async def validate_read_ts(self, read_ts: int, deadline: float) -> None:
        """Raise InvalidArgument if `read_ts` is in the future, where repeated reads could return different data.

        The largest 64-bit number means "the latest" and is valid.
        """
        if read_ts == MAX_TIMESTAMP or 0 <= read_ts <= self._latest[0]:
            return
        if not 0 <= read_ts <= _MAX_INT64:
            raise InvalidArgument(f"{read_ts} is not a timestamp")
        current = await self.get(deadline)
        if read_ts > current:
            raise InvalidArgument(f"the read timestamp {read_ts} is in the future: PD's time is {int(current)}")

    def close(self) -> None:
        """Close the stream. May be called again."""
        self._stream.close()
        self._combiner.close()

    def _backoffer(self, deadline: float) -> Backoffer:
        return Backoffer(self._rt, deadline, self._rules)

    async def _flush(self, deadlines: list[float]) -> list[Timestamp]:
        """Request a timestamp for each waiting caller. The first deadline is that of the caller that runs this."""
        now, count, cluster_id = self._rt.now(), 2 * len(deadlines), self._source.header.cluster_id
        until = now + self._timeout_s
        if until > deadlines[0] - _MARGIN_S:
            if deadlines[0] <= now:
                # A request without time would only close the stream, and the error would blame PD.
                raise DeadlineExceeded("the call timed out")
            # End a little before that deadline, so that the error has the reason and is not only a timeout.
            until = min(until, deadlines[0] - min(_MARGIN_S, (deadlines[0] - now) / 10))
        exchange = self._stream.exchange(_request(cluster_id, count), until)
        data = await as_step(self._rt.now, "tso", "request", exchange, detail=len(deadlines))
        try:
            response = pdpb.TsoResponse.FromString(data)
        except DecodeError:
            raise ServerError("PD's answer is not a valid TsoResponse") from None
        header = response.header
        if header.cluster_id != cluster_id:
            self._source.check_cluster("the leader", header)
        if header.HasField("error"):
            check_header(header, "Tso")
        return self._read_block(response, count)

    def _read_block(self, response: pdpb.TsoResponse, count: int) -> list[Timestamp]:
        """Return every second timestamp of a response. Raises ServerError if their number is wrong or they go back."""
        if response.count != count:
            raise ServerError(f"PD returned {response.count} timestamps instead of {count}")
        stamp = response.timestamp
        physical, logical, step = stamp.physical, stamp.logical, 1 << stamp.suffix_bits
        before_last = (count - 1) * step
        if physical <= 0 or logical < before_last:
            raise ServerError("PD returned an invalid timestamp")
        last = Timestamp((physical << LOGICAL_BITS) + logical)
        first = last - before_last
        if first <= self._latest[0]:
            raise ServerError(
                f"PD's timestamps went back (from {int(self._latest[0])} to {first}): check the clock and the disk "
                f"of PD's leader"
            )
        self._latest = (last, self._rt.now())
        return [last] if count == 2 else list(map(Timestamp, range(first + step, last + 1, 2 * step)))
