"""Moves the deadline of a request by the time in which its connection was transferring data for it. No I/O.

* *Sending.* The peer reports what it has read in window updates. The wait for a response starts again with each
  update, until the updates cover all bytes that were on their way when the request began. gRPC's C core, which TiKV
  uses, grants the window for a whole message at its start, and is then silent. So long data has PINGs in between, and
  their responses count as the updates of stream 0.
* *Receiving.* Responses share the connection, and each shows its request only when it is complete. So all time in the
  middle of any response is added. On a fast link that is very little, and a request that the server never answers
  still times out, however many others it answers.

Only large transfers are recorded, and the records are read only when a deadline has passed.

Limit: a link that carries less than `frames.PROBE_BYTES` before the deadline shows no progress in sending.
"""

from collections import deque
from itertools import takewhile
from typing import Final, NamedTuple

type Leeway = tuple[float, float] | None
"""When the wait for a response began, and how far its deadline may move. None: the deadline is fixed."""

_MAX_RECORDS: Final = 4096


class _Update(NamedTuple):
    """A window update. `unread`: how many bytes of the stream were sent or queued, but not reported before it."""

    at: float
    stream_id: int
    size: int
    unread: int


class Progress:
    """The recent transfers of one connection."""

    __slots__ = ("_receiving", "_updates")

    def __init__(self) -> None:
        self._updates: deque[_Update] = deque(maxlen=_MAX_RECORDS)
        self._receiving: deque[tuple[float, float]] = deque(maxlen=_MAX_RECORDS)

    def note_update(self, now: float, stream_id: int, size: int, unread: int) -> None:
        """Note that the peer has read `size` bytes of a stream, or of the connection (0)."""
        self._updates.append(_Update(now, stream_id, size, unread))

    def note_receiving(self, since: float, now: float) -> None:
        """Note that more of a response has arrived, whose previous part came at `since`."""
        if self._receiving and self._receiving[-1][1] == since:
            since = self._receiving.pop()[0]
        self._receiving.append((since, now))

    def moved(self, deadline: float, leeway: Leeway, stream_id: int) -> float:
        """Return the deadline of a request after the progress so far."""
        if leeway is None:
            return deadline
        began, latest = leeway
        sent_at = max(self._last_sending(began, stream_id), self._last_sending(began, 0))
        receiving = takewhile(lambda period: period[1] > sent_at, reversed(self._receiving))
        receiving_s = sum(end - max(start, sent_at) for start, end in receiving)
        return max(deadline, min(latest, deadline + (sent_at - began) + receiving_s))

    def _last_sending(self, began: float, stream_id: int) -> float:
        """Return when the peer last reported bytes of a request, or bytes ahead of it. Default: `began`."""
        # So many updates since the request began show that the link is fast.
        if len(self._updates) == _MAX_RECORDS and self._updates[0].at > began:
            return began
        recent = takewhile(lambda update: update.at > began, reversed(self._updates))
        updates = [update for update in recent if update.stream_id == stream_id][::-1]
        unread = updates[0].unread if updates else 0
        for update in updates:
            unread -= update.size
            if unread <= 0:
                return update.at
        return updates[-1].at if updates else began
