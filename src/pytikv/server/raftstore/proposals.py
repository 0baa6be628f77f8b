"""What a replica has proposed, until its outcome is known.

Proposals are kept with their index in the log. When an entry with this index is applied, its term shows whether it is
the proposed entry.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Callable, Sequence

from pytikv.server.engine.interface import Modify
from pytikv.server.raft.messages import Entry
from pytikv.server.raftstore.serving import Serving


@dataclasses.dataclass(slots=True)
class Proposal:
    """A proposal. The entry at `index` is this proposal if its term is `term`."""

    term: int
    index: int
    serving: Serving | None
    writes: Sequence[tuple[int, Sequence[Modify]]] = ()
    tell: Callable[[bool], None] | None = None

    def lose(self) -> None:
        """Tell those who wait that no replica will apply the proposal."""
        if self.serving is not None and self.writes:
            self.serving.lost(self.writes[0][0])
        if self.tell is not None:
            self.tell(False)

    def forget(self) -> None:
        """Tell those who wait that this replica will never know the outcome."""
        if self.serving is not None and self.writes:
            self.serving.forget(self.writes[-1][0])
        if self.tell is not None:
            self.tell(False)


class Proposals(deque[Proposal]):
    """The proposals of one replica, by term and then by index. A later term may use the same indexes again."""

    def take(self, entry: Entry) -> Proposal | None:
        """Return the proposal for `entry`, if this replica has proposed the entry.

        Earlier proposals are lost, whatever their indexes are, because the terms in a log never fall.
        """
        while self and (self[0].term, self[0].index) <= (entry.term, entry.index):
            proposal = self.popleft()
            if (proposal.index, proposal.term) == (entry.index, entry.term):
                return proposal
            proposal.lose()
        return None

    def settle(self, entry: Entry, *, is_done: bool = True) -> None:
        """Report the outcome of a split or a change of members, if this replica has proposed it."""
        proposal = self.take(entry)
        if proposal is not None and proposal.tell is not None:
            proposal.tell(is_done)

    def forget(self, last_index: int | None = None) -> None:
        """Give up the proposals up to an index, or all. Their outcome stays unknown."""
        given_up = [one for one in self if last_index is None or one.index <= last_index]
        kept = [one for one in self if last_index is not None and one.index > last_index]
        self.clear()
        self.extend(kept)
        for proposal in given_up:
            proposal.forget()
