"""Finds PD's leader by asking several members; the first good response counts.

The next address is asked when the previous address has failed or has not responded for 100 ms. So a healthy PD gets one
request, and a dead member costs 0.1 s. When a response names a leader, the other requests are cancelled, at `connect`
after a grace period, to compare the cluster ids of all endpoints.
"""

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import Final

from google.protobuf.message import DecodeError

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.client.connections.middleware import AnyPool
from pytikv.client.connections.pool import LastTokenPool
from pytikv.client.pd.members import Answer, other_cluster, read_answer
from pytikv.client.pd.status import fatal_status
from pytikv.client.resilience.guard import Refused
from pytikv.errors import ConfigError, ConnectionFailed, Overloaded, TikvError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Future, Runtime, wake
from pytikv.wire.errors import ConnectFailed, ConnectionLost, RpcError, Status

GET_MEMBERS: Final = b"/pdpb.PD/GetMembers"
_STAGGER_S: Final = 0.1
_HOPELESS: Final = ("tls", "protocol")

Pool = AnyPool | LastTokenPool


@dataclasses.dataclass(slots=True)
class Round:
    """The responses of one round, in order of arrival, and the failures by address."""

    answers: list[Answer] = dataclasses.field(default_factory=list)
    failures: dict[str, str] = dataclasses.field(default_factory=dict)
    has_response: bool = False
    """Whether any member responded, even with an error."""
    refusals: list[Overloaded] = dataclasses.field(default_factory=list)
    """An error for each member that was not asked because of the client's own limits, such as an open breaker."""
    timeouts: int = 0
    """Number of members that did not respond in time."""
    hopeless: int = 0
    """Number of failures where waiting cannot help: invalid certificates, a server that is not PD, no permission."""
    fatal: TikvError | None = None
    """The error to raise if all failures are hopeless. None: list the reasons of all addresses."""

    @property
    def leader(self) -> Answer | None:
        """The first response that names a leader."""
        return next((answer for answer in self.answers if answer.leader is not None), None)

    def add(self, answer: Answer, cluster_id: int) -> None:
        """Note a response, as a failure if `cluster_id` is not 0 and the response has another."""
        if cluster_id in (0, answer.cluster_id):
            self.answers.append(answer)
            return
        self.fatal = other_cluster(answer.asked, answer.cluster_id, cluster_id)
        self.failures[answer.asked] = str(self.fatal)
        self.hopeless += 1

    def reasons(self) -> str:
        """Return the reason for each address without a leader."""
        notes = {answer.asked: answer.note for answer in self.answers if answer.leader is None}
        return "; ".join(
            reason if address in reason else f"{address}: {reason}"
            for address, reason in {**self.failures, **notes}.items()
        )


class _Enough(Exception):
    """Raised by one part of a round to end the others."""


async def ask_members(
    rt: Runtime,
    pool: Pool,
    addresses: Sequence[str],
    deadline: float,
    *,
    timeout_s: float,
    grace_s: float,
    cluster_id: int = 0,
) -> Round:
    """Ask `addresses` for the members, until `deadline`. Failures are in the result, not raised.

    `cluster_id`: the client's cluster, or 0 for any. A member of another cluster counts as a failed member.
    """
    outcome = Round()
    left = len(addresses)
    settled: Future[None] = rt.create_future()
    finished: Future[None] = rt.create_future()
    gates: list[Future[None]] = [rt.create_future() for _ in addresses]

    async def ask(index: int, address: str) -> None:
        nonlocal left
        if index and not grace_s:
            await _until(rt, gates[index - 1], min(deadline, rt.now() + _STAGGER_S * index))
        answer = await _ask(pool, address, min(deadline, rt.now() + timeout_s), outcome)
        left -= 1
        if answer is not None:
            outcome.add(answer, cluster_id)
        if outcome.leader is not None or not left:
            wake(settled)
        if outcome.leader is None:
            wake(gates[index])
        if not left:
            wake(finished)

    async def close() -> None:
        await _until(rt, settled, deadline)
        if grace_s:
            await _until(rt, finished, min(deadline, rt.now() + grace_s))
        raise _Enough

    with contextlib.suppress(_Enough):
        await rt.gather(close(), *(ask(index, address) for index, address in enumerate(addresses)))
    for address in addresses:
        if address not in outcome.failures and all(answer.asked != address for answer in outcome.answers):
            outcome.failures[address] = "no answer in time"
            outcome.timeouts += 1
    return outcome


async def _until(rt: Runtime, future: Future[None], deadline: float) -> None:
    with ignore_timeout():
        await rt.wait(future, deadline)


async def _ask(pool: Pool, address: str, until: float, outcome: Round) -> Answer | None:
    try:
        channel = await pool.channel(address, until)
        data = await channel.unary(GET_MEMBERS, b"", deadline=until)
        answer = read_answer(address, pdpb.GetMembersResponse.FromString(data), uses_tls=pool.uses_tls)
    except (ConnectFailed, ConnectionFailed) as error:
        failed = error if isinstance(error, ConnectFailed) else error.__cause__
        if isinstance(failed, ConnectFailed):
            outcome.hopeless += failed.reason in _HOPELESS
            outcome.timeouts += failed.reason == "timeout"
            outcome.failures[address] = failed.details
        else:
            outcome.failures[address] = str(error)
    except Refused as error:
        outcome.refusals.append(error.error)
        outcome.failures[address] = error.details
    except RpcError as error:
        _on_status(error, address, outcome)
    except (Overloaded, TimeoutError) as error:
        pass_interrupt()
        outcome.timeouts += 1
        outcome.failures[address] = str(error) or type(error).__name__
    except DecodeError:
        outcome.failures[address] = "the answer is not a valid GetMembersResponse: this is not PD"
    else:
        outcome.has_response = True
        if answer.cluster_id:
            return answer
        outcome.failures[address] = answer.note or "it does not know its cluster id yet"
    return None


def _on_status(error: RpcError, address: str, outcome: Round) -> None:
    is_timeout = error.status == Status.DEADLINE_EXCEEDED
    outcome.timeouts += is_timeout
    outcome.has_response |= not is_timeout and not isinstance(error, ConnectionLost)
    says_enough = error.details and error.status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED)
    outcome.failures[address] = error.details if says_enough else str(error)
    fatal = fatal_status(error, "GetMembers", address)
    if error.status == Status.UNIMPLEMENTED:
        fatal = ConfigError(f"{address} is not PD: use PD's addresses in the URL, not those of the stores")
    if fatal is not None:
        outcome.fatal = fatal
        outcome.hopeless += 1
