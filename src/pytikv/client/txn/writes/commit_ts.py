"""The timestamps of a commit: above start_ts, `commit_wait_until` and what the store demands.

A store refuses a commit timestamp that is not larger than the min_commit_ts that readers pushed. Then a new timestamp
is fetched. If the store wants a timestamp that is more than an hour ahead, the commit fails, because no correct clock
does this.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Final

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.errors import InvalidArgument, TransactionAborted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

_LEAP: Final = Timestamp.compose(3_600_000)


def later_timestamp(backend: TxnBackend, options: TxnOptions, call: Call) -> Coroutine[Any, Any, Timestamp]:
    """Return a new timestamp that is larger than the option `commit_wait_until`."""
    if options.commit_wait_until is None:
        return backend.timestamp(call.backoffer.deadline)
    return _above(options.commit_wait_until, options.commit_wait_timeout_ms, backend, call)


async def _above(until: int, timeout_ms: int, backend: TxnBackend, call: Call) -> Timestamp:
    deadline = call.backoffer.deadline
    now_ts = await backend.timestamp(deadline)
    lag_ms = Timestamp(until).physical_ms - now_ts.physical_ms
    if lag_ms > timeout_ms:
        raise TransactionAborted(
            f"PD's time is {lag_ms} ms behind commit_wait_until={until}, which is more than "
            f"commit_wait_timeout_ms={timeout_ms}: the transaction was rolled back"
        )
    waiting = Backoffer(backend.rt, min(deadline, backend.rt.now() + timeout_ms / 1000), call.backoffer.rules)
    while now_ts <= until:
        await waiting.backoff(backoff.COMMIT_TS_LAG, "PD's time is behind commit_wait_until")
        now_ts = await backend.timestamp(deadline)
    return now_ts


async def new_commit_ts(
    backend: TxnBackend,
    options: TxnOptions,
    start_ts: int,
    call: Call,
    expired: kvrpcpb.CommitTsExpired | None = None,
    least: int = 0,
) -> Timestamp:
    """Return a new commit timestamp, at least `least`. `expired`: the store's refusal of the last timestamp."""
    wanted = least if expired is None else max(least, expired.min_commit_ts)
    if expired is not None and expired.min_commit_ts - expired.attempted_commit_ts > _LEAP:
        raise TransactionAborted(
            f"the store demands a commit timestamp of at least {wanted}, which is over an hour in the future: "
            "check the clocks"
        )
    while True:
        commit_ts = await later_timestamp(backend, options, call)
        if commit_ts <= start_ts:
            raise InvalidArgument(f"start_ts {start_ts} is in the future: PD's time is {int(commit_ts)}")
        if options.commit_ts_check is not None and not options.commit_ts_check(commit_ts):
            raise TransactionAborted(f"commit_ts_check refused the commit timestamp {int(commit_ts)}")
        if commit_ts >= wanted:
            return commit_ts
        await call.backoffer.backoff(backoff.COMMIT_TS_LAG, f"the store demands a commit timestamp of {wanted}")
