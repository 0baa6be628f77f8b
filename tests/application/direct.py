"""A store in memory that simulated clients call directly. The network would take a third of the CPU time.

Clients take it for a cluster: it has regions, each request takes some time, and each connection has its own leases.
"""

import bisect
import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from unittest import mock

from pytikv.client.connections.rpcs import SPLIT_REGION
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.state.conditions import OWN_STORE
from pytikv.client.txn.writes.committer import DirectCommit
from pytikv.embedded.store import EmbeddedStore, Opened
from pytikv.embedded.txn import EmbeddedTxn, is_commit_point, txn_backend
from pytikv.errors import ConnectionFailed
from pytikv.server.engine.interface import Engine
from pytikv.server.storage.api_version import ApiVersion
from pytikv.testing.sim import SimRuntime
from tests.application.workload.draw import Draw

URL = "embedded://:memory:"

_TRIP_S = 0.002
_SLOW_TRIP_S = 0.04
_STALL_S = 3.0


class DirectStore:
    def __init__(self, draw: Draw, rt: SimRuntime, engine: Engine, version: str, *, has_faults: bool) -> None:
        self.borders: list[bytes] = []
        self.is_embedded = not has_faults and draw.has("embedded store", 0.2)
        """Whether clients know that they share one process, and take the shortcuts for that."""
        self.lost_commits = 0
        self._draw = draw
        self._has_faults = has_faults
        self._store = EmbeddedStore(engine, ApiVersion(version), rt.time, rt.rng.getrandbits)
        self._failing: set[SimRuntime] = set()
        self._lost_share = draw.choice([0.02, 0.08])

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Within this block, `URL` leads to this store."""
        with (
            mock.patch("pytikv.embedded.store.open_store", self._join),
            mock.patch("pytikv.embedded.txn.EmbeddedTxn", _Backend),
            mock.patch("pytikv.embedded.txn.txn_backend", self._connect),
            mock.patch.object(_Backend, "direct", self, create=True),
        ):
            yield

    def _join(self, *_: object) -> EmbeddedStore:
        self._store.users += 1
        return self._store

    def _connect(self, rt: SimRuntime, opened: Opened) -> EmbeddedTxn:
        backend = txn_backend(rt, opened)
        if not self.is_embedded:
            del backend.shared[OWN_STORE], backend.shared[DirectCommit]
        return backend

    async def travel(self, rt: SimRuntime) -> None:
        """Let a request reach the store. Others overtake a slow one, and a stalled one outlasts leases and locks."""
        luck = self._draw.random()
        longest_s = _SLOW_TRIP_S if luck < 0.04 else _TRIP_S
        if self._has_faults and luck < 0.002:
            longest_s = _STALL_S
        await rt.sleep(longest_s * self._draw.random())

    def check_connection(self, rt: SimRuntime) -> None:
        if rt in self._failing:
            if self._draw.chance(0.7):
                self._failing.remove(rt)
            raise ConnectionFailed("the simulated connection is cut")

    def loses_commit(self, rt: SimRuntime) -> bool:
        """Tell whether to lose a commit. The next request, which asks for the outcome, then mostly fails too."""
        # The first rows and the last reads are those of the main process.
        if not self._has_faults or rt.name == "main" or not self._draw.chance(self._lost_share):
            return False
        self.lost_commits += 1
        if self._draw.chance(0.8):
            self._failing.add(rt)
        return True


class _Backend(EmbeddedTxn):
    """A region is its first key."""

    direct: DirectStore

    def observe(self, is_observed: bool) -> None:
        """Leave it to the store whether commits may skip the protocol."""

    async def timestamp(self, deadline: float) -> Any:
        await self.direct.travel(self.rt)
        return await super().timestamp(deadline)

    async def get(self, *arguments: Any, **options: Any) -> Any:
        await self.direct.travel(self.rt)
        return await super().get(*arguments, **options)

    async def _run(self, keys: float, deadline: float, command: Callable[..., Any], *arguments: Any) -> Any:
        await self.direct.travel(self.rt)
        return command(*arguments)

    async def send(self, rpc: Any, region: bytes, request: Any, call: Call, *more: Any, **options: Any) -> Any:
        if rpc is SPLIT_REGION and not self.direct.is_embedded:
            self.direct.borders = sorted({*self.direct.borders, *request.split_keys})
        self.direct.check_connection(self.rt)
        may_commit = is_commit_point(rpc.name, request)
        if not (may_commit and self.direct.loses_commit(self.rt)):
            response = await super().send(rpc, region, request, call, *more, **options)
            if not (may_commit and self.direct.loses_commit(self.rt)):
                return response
        call.lost += 1
        error = ConnectionFailed("the simulated request or its response was lost")
        call.settle(error)
        raise error

    def _region_of(self, key: bytes) -> bytes:
        at = bisect.bisect_right(self.direct.borders, key)
        return self.direct.borders[at - 1] if at else b""

    def fast_region(self, start_key: bytes, end_key: bytes, context: Any) -> Any:
        return super().fast_region(start_key, end_key, context) if self.direct.is_embedded else None

    async def find(self, key: bytes, call: Call) -> bytes:
        return self._region_of(key)

    async def group(self, items: Sequence[Any], key_of: Callable[[Any], bytes] | None, call: Call) -> list[Any]:
        groups: dict[bytes, list[Any]] = {}
        for item in items:
            groups.setdefault(self._region_of(key_of(item) if key_of else item), []).append(item)
        return list(groups.items())

    async def pieces(self, start_key: bytes, end_key: bytes, call: Call) -> list[Piece]:
        inner = [key for key in self.direct.borders if start_key < key and (not end_key or key < end_key)]
        ranges = itertools.pairwise([start_key, *inner, end_key])
        return [Piece(self._region_of(start), start, end) for start, end in ranges]

    async def first_piece(self, start_key: bytes, end_key: bytes, call: Call, *, reverse: bool = False) -> Piece:
        return (await self.pieces(start_key, end_key, call))[-1 if reverse else 0]
