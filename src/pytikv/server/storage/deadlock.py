"""Deadlock detection: which transaction waits for which.

The graph has an edge `waiter -> holder` for every wait, with the keys waited for. `detect` is called before a wait
starts. If `holder` already waits for `waiter`, directly or through others, the new edge would close a cycle. Then the
edge is not added, and the result is the chain of edges from `holder` to `waiter`, with the closing edge last. The
newcomer is always the victim. Its `deadlock_key_hash` is the key of the chain's last but one edge, which the victim
holds.

An edge expires after `ttl_s` unless the same wait is repeated, because nobody waits longer for one lock. `remove`
deletes the edge when the wait ends. Unexpired edges never form a cycle. There are at most as many edges as waiters.

Not thread-safe: `lock_waiting` protects the graph. The caller passes the time.
Source: TiKV src/server/lock_manager/deadlock.rs; the order of the chain is that of a real TiKV's response.
"""

import dataclasses

from pytikv.proto import deadlock_pb2 as deadlockpb
from pytikv.server.mvcc.errors import DeadlockError


@dataclasses.dataclass(slots=True)
class _Edge:
    """A wait of one transaction for another: the keys by hash, in the order of the requests."""

    entries: dict[int, deadlockpb.WaitForEntry]
    seen_s: float


class Detector:
    """The wait-for graph of one store."""

    def __init__(self, ttl_s: float) -> None:
        self._ttl_s = ttl_s
        self._edges: dict[int, dict[int, _Edge]] = {}

    def __len__(self) -> int:
        return sum(len(edges) for edges in self._edges.values())

    def detect(self, wait: deadlockpb.WaitForEntry, now_s: float) -> DeadlockError | None:
        """Add the wait of `wait.txn` for `wait.wait_for_txn`.

        If the wait would close a cycle, return the error for its transaction instead.
        """
        waiter, holder = wait.txn, wait.wait_for_txn
        edge = self._edges.get(waiter, {}).get(holder)
        if edge is None or self._is_expired(edge, now_s):
            chain = self._path(holder, waiter, now_s)
            if chain:
                return DeadlockError(holder, wait.key, chain[-1].key_hash, (*chain, wait))
            edge = self._edges.setdefault(waiter, {})[holder] = _Edge({}, now_s)
        edge.entries.setdefault(wait.key_hash, wait)
        edge.seen_s = now_s
        return None

    def remove(self, waiter: int, holder: int, key_hash: int) -> None:
        """Remove one key of a wait, if it exists."""
        edges = self._edges.get(waiter, {})
        edge = edges.get(holder)
        if edge is None:
            return
        edge.entries.pop(key_hash, None)
        if not edge.entries:
            del edges[holder]
        if not edges:
            del self._edges[waiter]

    def _is_expired(self, edge: _Edge, now_s: float) -> bool:
        return now_s - edge.seen_s >= self._ttl_s

    def _path(self, start: int, goal: int, now_s: float) -> list[deadlockpb.WaitForEntry]:
        """Return the edges of a path from `start` to `goal`, or an empty list."""
        reached_by: dict[int, deadlockpb.WaitForEntry] = {}
        stack = [start]
        while stack:
            waiter = stack.pop()
            edges = self._edges.get(waiter, {})
            for holder in [holder for holder, edge in edges.items() if self._is_expired(edge, now_s)]:
                del edges[holder]
            for holder, edge in edges.items():
                if holder not in reached_by:
                    reached_by[holder] = next(iter(edge.entries.values()))
                    stack.append(holder)
            if goal in edges:
                chain = [reached_by[goal]]
                while chain[-1].txn != start:
                    chain.append(reached_by[chain[-1].txn])
                return chain[::-1]
            if not edges:
                self._edges.pop(waiter, None)
        return []
