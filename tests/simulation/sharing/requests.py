"""Observe the requests that the stores receive from the busy client, and aim faults at them.

The faults of the nemesis come at random times, when few requests are on their way. Interceptors cannot help, because a
client with interceptors shares nothing. So these faults happen where a store takes a message from its stream.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final
from unittest import mock

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.server.services.batch_commands import BatchCommands
from pytikv.wire.errors import RpcError
from tests.simulation.sharing.callers import numbers_in

BUSY: Final = "client-0"
"""The process of the busy client."""
SOURCE: Final = "busy"
"""The `request_source` of the calls that may share."""
RAW_GETS: Final = "shared raw gets"
RAW_PUTS: Final = "shared raw puts"
WRITES: Final = "shared writes"
READS: Final = "shared reads"
SHARED: Final = (RAW_GETS, RAW_PUTS, WRITES, READS)

_PRIORITIES: Final = {"normal": kvrpcpb.Normal, "high": kvrpcpb.High}
_AIMED_AT: Final = ("RawGet", "RawPut", "RawBatchGet", "RawBatchPut", "Get", "BatchGet", "Prewrite", "Commit")
_LATE_S: Final = (0.05, 0.5, 1.5, 2.5)
LATEST_S: Final = max(_LATE_S)
_MOVE_S: Final = 0.1
_LONE_FACTOR: Final = 0.1
"""Messages without a shared request are hit less often, or the calls would drift too far apart to share."""


class Requests:
    """Counts the shared requests of a run, and checks that each write arrives with the settings of its own call."""

    def __init__(self, run: Any) -> None:
        self.shared: Counter[str] = Counter()
        self.prewrites: set[int] = set()
        """The start_ts of each prewrite."""
        self._run = run
        self._rng = run.world.rng.child("aimed faults")

    @contextlib.contextmanager
    def observed(self) -> Iterator[None]:
        execute = BatchCommands.on_message

        def on_message(handler: Any, message: bytes) -> None:
            self._receive(handler._rt, message, lambda message: execute(handler, message))

        with mock.patch.object(BatchCommands, "on_message", on_message):
            yield

    def _receive(self, rt: Any, message: bytes, execute: Callable[[bytes], None]) -> None:
        if SOURCE.encode() not in message:
            execute(message)
            return
        batch, keys, shared_before = tikvpb.BatchCommandsRequest.FromString(message), [], self.shared.total()
        for command in batch.requests:
            name = command.WhichOneof("cmd")
            if name in _AIMED_AT and SOURCE in (request := getattr(command, name)).context.request_source:
                self._note(name, request)
                keys += _keys_of(name, request)
        message = batch.SerializeToString()
        share = self._run.options.aimed_fault_share * (1 if self.shared.total() > shared_before else _LONE_FACTOR)
        if keys and self._run.has_faults and self._rng.random() < share:
            self._run.nemesis.count(self._strike(rt, self._rng.choice(keys), lambda: execute(message)))
        else:
            execute(message)

    def _note(self, name: str, request: Any) -> None:
        # The busy client makes no batch calls itself.
        if name == "RawBatchGet":
            self.shared[RAW_GETS] += 1
        elif name == "RawBatchPut":
            self.shared[RAW_PUTS] += 1
            ttls = request.ttls if len(request.ttls) > 1 else [*request.ttls, request.ttl][:1] * len(request.pairs)
            for pair, ttl in zip(request.pairs, ttls, strict=True):
                self._check_write(request, pair.value, ttl=ttl, atomic=request.for_cas)
        elif name == "RawPut":
            self._check_write(request, request.value, ttl=request.ttl, atomic=request.for_cas)
        elif name == "BatchGet":
            # The call of a table may read an index entry or the catalog together with its row.
            self.shared[READS] += sum(map(self._run.is_subject, request.keys)) > 1
        elif name == "Prewrite":
            self._note_prewrite(request)

    def _note_prewrite(self, request: Any) -> None:
        self.prewrites.add(request.start_version)
        keys = [mutation.key for mutation in request.mutations]
        if len(set(keys)) < len(keys):
            self._run.problems.append(f"a prewrite has a key twice: {keys}")
        numbers = {number for mutation in request.mutations for number in self._check_write(request, mutation.value)}
        self.shared[WRITES] += len(numbers) > 1
        # The store's max_ts nearly always hides a limit that is too low, so the versions would not show it.
        issued_ts = max((self._run.calls.by_number[number].issued_ts for number in numbers), default=0)
        if request.try_one_pc and max(request.min_commit_ts, request.start_version + 1) <= issued_ts:
            self._run.problems.append(f"the calls {sorted(numbers)} may commit before the last of them began")
        if request.try_one_pc and self._run.outlasts_catalog(request):
            self._run.problems.append(f"the calls {sorted(numbers)} may commit after their catalog's lease has ended")
        if request.try_one_pc and self._rng.random() < self._run.options.fallback_share:
            # The effect is that of a reader that has pushed the store's max_ts beyond the limit.
            request.max_commit_ts = request.start_version
            self._run.nemesis.count("fallback of a shared write" if len(numbers) > 1 else "fallback")

    def _check_write(self, request: Any, value: bytes, **settings: Any) -> list[int]:
        """Compare the settings of a request with those of the call that wrote `value`. Return the call's number."""
        numbers = numbers_in(value)
        for call in map(self._run.calls.by_number.__getitem__, numbers):
            wanted = {name: call.given[name] for name in settings} | {"priority": _PRIORITIES[call.priority]}
            if (found := settings | {"priority": request.context.priority}) != wanted:
                self._run.problems.append(f"call {call.number} has the settings {wanted}, but its request {found}")
        return numbers

    def _strike(self, rt: Any, key: bytes, execute: Callable[[], None]) -> str:
        """Inject a fault around a message with `key`, and return the fault's name."""
        run, rng = self._run, self._rng
        faults = ["lost request", "lost response", "lost response", "late request", "slow request", "split under way"]
        fault = rng.choice([*faults, "leader moved under way"] if run.options.is_cluster else faults)
        delay_s = rng.uniform(0, rng.choice(_LATE_S))
        if fault == "lost response":
            execute()
        elif fault == "split under way":
            run.machines.split(run.border_at(key))
            delay_s = rng.uniform(0, _MOVE_S)
        elif fault == "leader moved under way":
            _move_leader(run.machines, run.border_at(key))
            delay_s = rng.uniform(0, _MOVE_S)
        if fault in ("lost request", "lost response", "late request"):
            # The store is still reading from this connection.
            rt.call_soon(lambda: run.world.network.break_connections(BUSY, rt.name))
        if fault not in ("lost request", "lost response"):
            rt.call_at(rt.now() + delay_s, lambda: _execute_late(execute))
        return fault


def _keys_of(name: str, request: Any) -> list[bytes]:
    if name == "Prewrite":
        return [mutation.key for mutation in request.mutations]
    if name == "RawBatchPut":
        return [pair.key for pair in request.pairs]
    return [request.key] if name in ("RawGet", "RawPut", "Get") else list(request.keys)


def _move_leader(cluster: Any, region_key: bytes) -> None:
    for server, peer in cluster.leaders():
        region = peer.region
        if region.start_key <= region_key and (not region.end_key or region_key < region.end_key):
            server.rt.call_soon(lambda server=server, peer=peer: server.admin.transfer_leader(peer))


def _execute_late(execute: Callable[[], None]) -> None:
    # Such an error would only have ended the stream.
    with contextlib.suppress(RpcError):
        execute()
