"""Decides when a silent peer is pinged, and when its connection is dropped.

If calls are in flight and nothing arrived for `keepalive` seconds, the channel sends a PING. If nothing arrives within
`keepalive_timeout` seconds after that, it drops the connection. A server does the same with its client, also without
calls.

A firewall may drop a connection without a word. If each call ended earlier than the PING, and the next one began a new
silence, such a connection would stay in use for ever. So a silence goes on from call to call until something arrives.
"""

from __future__ import annotations


class Keepalive:
    """The silence of one peer. `heard`: when the peer last sent anything. `next_check`: when to ask again."""

    __slots__ = ("_after", "_pinged", "_since", "_timeout", "heard", "next_check")

    def __init__(self, after: float, timeout: float, now: float) -> None:
        self.heard = self._since = now
        self.next_check = now + after
        self._after = after
        self._timeout = timeout
        self._pinged: float | None = None

    def restart(self, now: float) -> float:
        """Count the silence from `now` on. Return the time of the next check."""
        self._since = now
        self._pinged = None
        self.next_check = now + self._after
        return self.next_check

    def resume(self, now: float) -> float:
        """Begin a call while no other is in flight. Return when to check the silence, which may be in the past."""
        return self.restart(now) if self.heard >= self._since else self.next_check

    def is_lost(self, now: float) -> bool:
        """Return whether the peer has not responded to a ping in time."""
        if self._pinged is None or self.heard >= self._pinged:
            self._pinged = None
            return False
        self.next_check = self._pinged + self._timeout
        return now >= self.next_check

    def must_ping(self, now: float) -> bool:
        """Return whether to send a ping now."""
        if self._pinged is not None:
            return False
        due = max(self.heard, self._since) + self._after
        if now < due:
            self.next_check = due
            return False
        self._pinged = now
        self.next_check = now + self._timeout
        return True
