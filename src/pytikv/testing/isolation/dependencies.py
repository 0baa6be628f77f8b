"""The dependency graph of transactions: which one must come before which, and why.

Edges (Adya 1999): *ww*, the target's version follows the source's; *wr*, the target read the source's version; *rw*
(anti-dependency), the source read a version and the target wrote the next version; *rt*, the source ended before the
target began, in real time.

A pessimistic transaction has two nodes: its *snapshot* (plain reads, as of start_ts) and its *end* (locking reads and
writes, as of commit_ts, because locks are held until then). A *start* edge connects them. TiKV makes its promises for
each of the two separately. Any other transaction is one node.

A transaction that did not take effect still reads a snapshot, so its plain reads stay in the graph, as a node without
writes. Its locking reads are left out: perhaps the transaction ended because it had lost a lock.

An edge that is not rw means that the source's commit is not after the target's start. An rw edge means that the
source's start is before the target's commit. Therefore, snapshot isolation allows no cycle without two rw edges in a
row (Cerone and Gotsman 2018). `cycles` looks for such cycles.
"""

from __future__ import annotations

import dataclasses
from bisect import bisect_left
from itertools import accumulate
from typing import Any, Final

from pytikv.testing.isolation.observations import INITIAL, KeyVersions, Observations, Seen
from pytikv.testing.isolation.txns import Txn, TxnHistory

WW: Final = "ww"
WR: Final = "wr"
RW: Final = "rw"
RT: Final = "rt"
START: Final = "start"


@dataclasses.dataclass(frozen=True, slots=True)
class Edge:
    """A dependency between two nodes. `read` and `wrote` are the versions that cause the edge."""

    kind: str
    source: int
    target: int
    key: bytes = b""
    read: Any = None
    wrote: Any = None


class Graph:
    """The graph. Nodes are numbers: 2n is the snapshot of transaction n (only if pessimistic), 2n + 1 its end."""

    def __init__(self, history: TxnHistory, seen: Observations) -> None:
        self.txns = {txn.number: txn for txn in history}
        self.edges: dict[int, list[Edge]] = {}
        self._visible = seen.visible
        self._split = {txn.number for txn in history if txn.pessimistic and txn.number in seen.visible}
        for number in sorted(self._split):
            self.add(Edge(START, 2 * number, 2 * number + 1))

    def add(self, edge: Edge) -> None:
        """Add an edge, unless it is from a node to itself."""
        if edge.source != edge.target:
            self.edges.setdefault(edge.source, []).append(edge)

    def first(self, txn: Txn) -> int:
        """Return the node of plain reads."""
        return 2 * txn.number if txn.number in self._split else 2 * txn.number + 1

    def end(self, txn: Txn) -> int:
        """Return the node of writes and locking reads."""
        return 2 * txn.number + 1

    def reader(self, seen: Seen) -> int | None:
        """Return the node of a read, or None if TiKV promises nothing for that read."""
        if not seen.locked:
            return self.first(seen.txn)
        return self.end(seen.txn) if seen.txn.number in self._visible else None

    def txn(self, node: int) -> Txn:
        """Return the transaction of a node."""
        return self.txns[node // 2]

    def merged(self) -> Graph:
        """Return the graph in which every transaction is one node."""
        twin = Graph.__new__(Graph)
        twin.txns, twin.edges, twin._visible, twin._split = self.txns, {}, self._visible, set()
        for edges in self.edges.values():
            for edge in edges:
                twin.add(dataclasses.replace(edge, source=edge.source | 1, target=edge.target | 1))
        return twin

    def describe(self, edge: Edge) -> str:
        """Describe an edge."""
        source, target = self.txn(edge.source), self.txn(edge.target)
        names = f"{source.name} -{edge.kind}-> {target.name}"
        if edge.kind == START:
            return f"{names}: its snapshot is older than its locks"
        if edge.kind == RT:
            return f"{names}: {source.name} ended at {source.ended}, {target.name} began at {target.begun}"
        if edge.kind == WR:
            return f"{names}: {target.name} read {_value(edge.read)} of {edge.key!r}, which {source.name} wrote"
        if edge.kind == WW:
            follows = f"{_value(edge.wrote)} of {target.name} follows {_value(edge.read)} of {source.name}"
            return f"{names}: on {edge.key!r}, {follows}"
        missed = f"not yet {_value(edge.wrote)}, which {target.name} wrote after it"
        return f"{names}: {source.name} read {_value(edge.read)} of {edge.key!r} and {missed}"


def _value(version: Any) -> str:
    if version == INITIAL:
        return "the initial version"
    return "the deletion" if isinstance(version, tuple) else repr(version)


def build_graph(history: TxnHistory, seen: Observations, *, real_time: bool = False) -> Graph:
    """Build the graph. `real_time` adds an edge if one transaction ended before another began.

    Real-time edges that follow from two others are left out.
    """
    graph = Graph(history, seen)
    for versions in seen.keys:
        _add_key(graph, versions)
    if real_time:
        _add_real_time(graph, history)
    return graph


def _add_key(graph: Graph, versions: KeyVersions) -> None:
    key, writer, after = versions.key, versions.writer, versions.after
    for earlier, following in after.items():
        source = writer.get(earlier)
        if source is not None:
            for later in following:
                graph.add(Edge(WW, graph.end(source), graph.end(writer[later]), key, earlier, later))
    for read, version in versions.reads:
        node = graph.reader(read)
        if node is None:
            continue
        source = writer.get(version)
        if source is not None and source is not read.txn:
            graph.add(Edge(WR, graph.end(source), node, key, version))
        for later in after.get(version, ()):
            if writer[later] is not read.txn:
                graph.add(Edge(RW, node, graph.end(writer[later]), key, version, later))


def _add_real_time(graph: Graph, history: TxnHistory) -> None:
    """Add an edge from each ended transaction to later transactions, unless a third lies completely between them."""
    ended = sorted(((t.ended, t) for t in history if t.ended is not None and not t.causal), key=lambda pair: pair[0])
    moments = [moment for moment, _ in ended]
    # The latest begin among the first n that ended. A stale read is ordered after nothing.
    latest_begun = list(accumulate((-1 if txn.stale else txn.begun for _, txn in ended), max))
    for txn in history:
        if txn.stale:
            continue
        earlier = bisect_left(moments, txn.begun)
        barrier = latest_begun[earlier - 1] if earlier else 0
        for _, source in reversed(ended[bisect_left(moments, barrier) : earlier]):
            graph.add(Edge(RT, graph.end(source), graph.first(txn)))
