"""The dependency graph of transactions, and the anomalies that are its cycles.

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
row (Cerone and Gotsman 2018).
"""

import dataclasses
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import accumulate, islice
from typing import Any, Final

from pytikv.testing.isolation.observations import INITIAL, KeyVersions, Observations, Seen
from pytikv.testing.isolation.txns import Anomaly, Finding, Txn, TxnHistory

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


# --- cycles -----------------------------------------------------------------------------------------------------------
# Find the anomalies that are cycles of the dependency graph.
#
# Whether a forbidden cycle exists is decided exactly and in linear time. A cycle is forbidden if it has no two rw edges
# in a row. Such a cycle is also a cycle in the graph whose nodes are pairs (transaction, whether the last edge was rw),
# where an rw edge may only follow an edge of another kind. Tarjan's algorithm (1972) finds the strongly connected
# components. If all have one node, there is no such cycle. Otherwise, each anomaly is searched by its kinds of edges:
#
#     G0                ww                                     G1c        ww, wr, with a wr
#     G-single          one rw, otherwise ww, wr               G-nonadjacent   several rw, never two in a row
#     G2-item           any, with two rw in a row
#     real time broken  one of the first four that needs an rt edge
#
# For each anomaly and component one cycle is reported: the shortest through any of the first `_TRIED` edges of the
# needed kind. A pessimistic transaction has separate nodes for its snapshot and its locks. Cycles that exist only if
# the two are merged are not violations (`Anomaly.LOCKED_SKEW` or G2-item), since TiKV does not promise more.


_TRIED: Final = 200

_FLOW: Final = frozenset({WW, WR, START})
_State = tuple[int, bool]


def components[NodeT: Hashable](
    nodes: Iterable[NodeT], successors: Callable[[NodeT], Iterable[NodeT]]
) -> list[list[NodeT]]:
    """Return the strongly connected components with more than one node (Tarjan, without recursion)."""
    index: dict[NodeT, int] = {}
    # The stack of nodes without a component, each with the lowest index that it reaches.
    low: dict[NodeT, int] = {}
    work: list[tuple[NodeT, Iterator[NodeT]]] = []
    found: list[list[NodeT]] = []

    def enter(node: NodeT) -> None:
        index[node] = low[node] = len(index)
        work.append((node, iter(successors(node))))

    for root in nodes:
        if root not in index:
            enter(root)
        while work:
            node, rest = work[-1]
            for target in rest:
                if target not in index:
                    enter(target)
                    break
                if target in low:
                    low[node] = min(low[node], index[target])
            else:
                work.pop()
                if low[node] < index[node]:
                    low[work[-1][0]] = min(low[work[-1][0]], low[node])
                elif len(component := _pop_component(node, low)) > 1:
                    found.append(component)
    return found


def _pop_component[NodeT: Hashable](root: NodeT, stack: dict[NodeT, int]) -> list[NodeT]:
    component = []
    while root in stack:
        component.append(stack.popitem()[0])
    return component


def find_cycles(graph: Graph) -> list[Finding]:
    """Return the anomalies of a graph. There are none if the history is serializable in real time."""
    found: list[Finding] = []
    if _has_forbidden(graph):
        found += _Search(graph, frozenset({WW})).through(WW, Anomaly.G0)
        plain = _Search(graph, _FLOW)
        found += plain.through(WR, Anomaly.G1C)
        found += plain.skews(Anomaly.G_SINGLE, Anomaly.G_NONADJACENT)
        timed = _Search(graph, _FLOW | {RT})
        found += timed.through(RT, Anomaly.REAL_TIME)
        found += timed.skews(Anomaly.REAL_TIME, Anomaly.REAL_TIME, need=RT)
    found += _Search(graph.merged(), _FLOW | {RW}).write_skews()
    return found


def _has_forbidden(graph: Graph) -> bool:
    edges = graph.edges

    def successors(state: _State) -> list[_State]:
        node, after_rw = state
        return [(e.target, e.kind == RW) for e in edges.get(node, ()) if not (after_rw and e.kind == RW)]

    return bool(components([(node, False) for node in edges], successors))


class _Search:
    """Searches cycles over some kinds of edges."""

    def __init__(self, graph: Graph, kinds: frozenset[str]) -> None:
        self._graph = graph
        self._kinds = kinds

    def through(self, need: str, anomaly: Anomaly) -> Iterator[Finding]:
        """Find cycles that contain an edge of kind `need`."""
        for inside in self._components(self._kinds):
            cycles = (self._close(edge, self._kinds, inside) for edge in self._edges(inside, need))
            yield from self._shortest(anomaly, cycles)

    def skews(self, single: Anomaly, several: Anomaly, *, need: str | None = None) -> Iterator[Finding]:
        """Find cycles with rw edges, never two in a row. With `need`, they must contain an edge of that kind."""
        for inside in self._components(self._kinds | {RW}):
            cycles = []
            for edge in self._edges(inside, RW):
                cycle = self._close(edge, self._kinds, inside) or self._close(edge, self._kinds, inside, apart=True)
                if cycle is not None and (need is None or any(step.kind == need for step in cycle)):
                    cycles.append(cycle)
            singles = [cycle for cycle in cycles if sum(step.kind == RW for step in cycle) == 1]
            yield from self._shortest(single, singles) if singles else self._shortest(several, cycles)

    def write_skews(self) -> Iterator[Finding]:
        """Find the cycles that are not forbidden: write skew and `LOCKED_SKEW`."""
        for inside in self._components(self._kinds):
            cycles = list(filter(None, (self._close(edge, self._kinds, inside) for edge in self._edges(inside, RW))))
            skews = [cycle for cycle in cycles if _has_two_in_a_row(cycle)]
            if skews:
                yield from self._shortest(Anomaly.G2_ITEM, skews)
            elif any(self._graph.txn(edge.source).pessimistic for cycle in cycles for edge in cycle):
                yield from self._shortest(Anomaly.LOCKED_SKEW, cycles)

    # --- paths --------------------------------------------------------------------------------------------------------

    def _components(self, kinds: frozenset[str]) -> list[set[int]]:
        edges = self._graph.edges
        found = components(edges, lambda node: [e.target for e in edges.get(node, ()) if e.kind in kinds])
        return [set(component) for component in found]

    def _edges(self, inside: set[int], kind: str) -> Iterator[Edge]:
        edges = (edge for node in sorted(inside) for edge in self._graph.edges.get(node, ()))
        return islice((edge for edge in edges if edge.kind == kind and edge.target in inside), _TRIED)

    def _close(self, edge: Edge, kinds: frozenset[str], inside: set[int], *, apart: bool = False) -> list[Edge] | None:
        """Return the shortest cycle that begins with `edge` and continues with edges of `kinds`.

        With `apart`, `edge` is an rw edge, and the cycle may have more of them, but never two in a row.
        """
        start, goal = (edge.target, apart), (edge.source, False)
        came: dict[_State, tuple[_State, Edge]] = {}
        queue: deque[_State] = deque([start])
        while queue:
            state = queue.popleft()
            if state == goal:
                return [edge, *_walk_back(came, start, goal)]
            node, after_rw = state
            for step in self._graph.edges.get(node, ()):
                is_rw = apart and step.kind == RW
                fits = (is_rw and not after_rw) or step.kind in kinds
                following = step.target, is_rw
                if fits and step.target in inside and following not in came:
                    came[following] = state, step
                    queue.append(following)
        return None

    def _shortest(self, anomaly: Anomaly, cycles: Iterable[list[Edge] | None]) -> Iterator[Finding]:
        best = min((cycle for cycle in cycles if cycle), key=len, default=None)
        if best is not None:
            txns = tuple(dict.fromkeys(self._graph.txn(edge.source) for edge in best))
            steps = tuple(self._graph.describe(edge) for edge in best)
            yield Finding(anomaly, " -> ".join([*(txn.name for txn in txns), txns[0].name]), txns, steps)


def _walk_back(came: dict[_State, tuple[_State, Edge]], start: _State, state: _State) -> list[Edge]:
    path = []
    while state != start:
        state, step = came[state]
        path.append(step)
    return path[::-1]


def _has_two_in_a_row(cycle: list[Edge]) -> bool:
    following = [*cycle[1:], cycle[0]]
    return any(a.kind == RW and b.kind == RW for a, b in zip(cycle, following, strict=True))
