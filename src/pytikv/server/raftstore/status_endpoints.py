"""Additional endpoints on a store's status port: whether the store has caught up, and simulated faults.

* ``GET /ready``: 200 if every replica has applied what was committed when the store started, otherwise 503.
* ``POST /fault``, in JSON: ``{"isolate": [STORE_ID, ...] or "all", "latency_ms": N, "disk_full": true}``. Each request
  replaces all faults, and ``{}`` ends them. Messages to and from isolated stores are dropped, others are delayed.
  ``GET /fault`` returns the same object.
"""

import json

from pytikv.rt.interface import Runtime
from pytikv.server.http import HttpRequest, HttpResponse, PageHandler, json_response, text_response
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.transport import Faults

_NAMES = frozenset(("isolate", "latency_ms", "disk_full"))
_MAX_LATENCY_MS = 60_000


def store_pages(pages: PageHandler, catching_up: CatchingUp, faults: Faults) -> PageHandler:
    """Return the handler for a store's status port. It passes requests for other endpoints to `pages`."""

    def handle(request: HttpRequest) -> HttpResponse:
        if request.segments == (b"ready",):
            return text_response("ready") if catching_up.is_over else text_response("catching up", 503)
        if request.segments != (b"fault",):
            return pages(request) if request.method in ("GET", "HEAD") else text_response("path not found", 404)
        if request.method == "POST":
            try:
                _replace(faults, request.body)
            except ValueError as error:
                return text_response(str(error), 400)
        elif request.method != "GET":
            return text_response("GET the faults, or POST them as JSON", 405)
        return json_response(_shown(faults))

    return handle


def _shown(faults: Faults) -> dict[str, object]:
    isolated = "all" if faults.cut is None else sorted(faults.cut)
    return {"isolate": isolated, "latency_ms": round(faults.delay_s * 1000), "disk_full": faults.is_disk_full}


def _replace(faults: Faults, body: bytes) -> None:
    """Replace all faults with those of a request. Raises ValueError, without changes."""
    wanted = json.loads(body or b"{}")
    if not isinstance(wanted, dict) or wanted.keys() - _NAMES:
        raise ValueError(f"the body must be a JSON object with some of {', '.join(sorted(_NAMES))}")
    isolate, latency_ms = wanted.get("isolate", []), wanted.get("latency_ms", 0)
    disk_full = wanted.get("disk_full", False)
    if isolate != "all" and not (isinstance(isolate, list) and all(type(store) is int for store in isolate)):
        raise ValueError('isolate must be a list of store ids or "all"')
    if type(latency_ms) not in (int, float) or not 0 <= latency_ms <= _MAX_LATENCY_MS:
        raise ValueError(f"latency_ms must be a number from 0 to {_MAX_LATENCY_MS}")
    if not isinstance(disk_full, bool):
        raise ValueError("disk_full must be true or false")
    faults.cut = None if isolate == "all" else frozenset(isolate)
    faults.delay_s, faults.is_disk_full = latency_ms / 1000, disk_full


# --- catching up ------------------------------------------------------------------------------------------------------
# Finds out when a store's replicas have everything that was committed before the store started.
#
# Each replica asks its group for the commit index, and has caught up when it has applied this index. A rolling restart
# waits for this before it stops the next store, so that no region loses its majority.

_LOOK_S = 0.1
_REPEAT_S = 1.0


class CatchingUp:
    """Observes the replicas that the store had at its start. Runs on the store's event loop."""

    def __init__(self, rt: Runtime, raft: RaftStore, leaders: Leaders) -> None:
        self._rt, self._leaders = rt, leaders
        self._raft = raft
        self._behind: dict[int, Peer] = dict(raft.peers)
        self._wanted: dict[int, int] = {}
        self._asked: dict[int, float] = {}

    @property
    def is_over(self) -> bool:
        """Whether all of them have caught up."""
        return not self._behind

    async def run(self) -> None:
        """Wait until all replicas have caught up."""
        while self._behind and not self._raft.is_stopping:
            now = self._rt.now()
            for region_id, peer in list(self._behind.items()):
                if self._raft.peers.get(region_id) is not peer or self._is_there(peer):
                    del self._behind[region_id]
                elif peer.leader() is not None and now - self._asked.get(region_id, 0.0) > _REPEAT_S:
                    self._asked[region_id] = now
                    self._ask(peer)
            await self._rt.sleep(_LOOK_S)

    def _ask(self, peer: Peer) -> None:
        def tell(asked: float, index: int) -> None:
            self._wanted[peer.region_id] = index

        self._leaders.ask(peer, tell)

    def _is_there(self, peer: Peer) -> bool:
        return peer.log.applied >= self._wanted.get(peer.region_id, 1 << 63)
