"""The states of a call that has had a conflict, and the transitions between them. Pure.

    RUNNING -> BACKING_OFF -> QUEUED -> IN_TURN -> LOCKING -> LOCKED

A failed attempt leads back to BACKING_OFF, and a wait that ends without a turn leads back to RUNNING. An inner
transaction needs no wait queue, so on the way to its locks it gets an empty turn at once, for which nobody waits.
"""

import enum
from collections.abc import Mapping
from typing import Final


class State(enum.Enum):
    """What a retrying call is doing."""

    RUNNING = enum.auto()
    """An attempt runs without a turn. It holds wait queues only during its commit."""
    BACKING_OFF = enum.auto()
    """An attempt has failed, and the next one is planned. The call may keep one wait queue while it pauses."""
    QUEUED = enum.auto()
    """The call waits behind other calls of its client."""
    IN_TURN = enum.auto()
    """The other calls of the client wait for this call. Its attempt has no retry locks."""
    LOCKING = enum.auto()
    """The call has its turn, and waits at a store for its first retry lock."""
    LOCKED = enum.auto()
    """The call has its turn and a retry lock, so the writers of all clients wait for its attempt."""
    ENDED = enum.auto()
    """No attempt follows, and the call holds nothing."""


class Event(enum.Enum):
    """What changes the state of a retrying call."""

    ATTEMPT_FAILED = enum.auto()
    QUEUE_SKIPPED = enum.auto()
    QUEUE_JOINED = enum.auto()
    TURN_GRANTED = enum.auto()
    WAIT_ABANDONED = enum.auto()
    LOCK_REQUESTED = enum.auto()
    LOCK_GRANTED = enum.auto()
    LOCK_MISSED = enum.auto()
    CALL_ENDED = enum.auto()


TRANSITIONS: Final[Mapping[tuple[State, Event], State]] = {
    (State.RUNNING, Event.ATTEMPT_FAILED): State.BACKING_OFF,
    (State.BACKING_OFF, Event.QUEUE_SKIPPED): State.RUNNING,
    (State.BACKING_OFF, Event.QUEUE_JOINED): State.QUEUED,
    (State.QUEUED, Event.TURN_GRANTED): State.IN_TURN,
    (State.QUEUED, Event.WAIT_ABANDONED): State.RUNNING,
    (State.IN_TURN, Event.ATTEMPT_FAILED): State.BACKING_OFF,
    (State.IN_TURN, Event.LOCK_REQUESTED): State.LOCKING,
    (State.LOCKING, Event.LOCK_GRANTED): State.LOCKED,
    (State.LOCKING, Event.LOCK_MISSED): State.IN_TURN,
    (State.LOCKING, Event.WAIT_ABANDONED): State.RUNNING,
    (State.LOCKED, Event.ATTEMPT_FAILED): State.BACKING_OFF,
    # A call can be cancelled at any moment.
    **{(state, Event.CALL_ENDED): State.ENDED for state in State},
}
"""The next state for each state and event. A pair that is missing here is a bug."""
