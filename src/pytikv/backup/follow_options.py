"""The argument `follow` of `backup` and `copy`."""

import dataclasses

from pytikv.client.arguments import MAX_BARRIER_TTL_S, check_count, check_seconds
from pytikv.client.watch.options import MIN_BUFFER_BYTES, check_flag
from pytikv.errors import InvalidArgument, WrongType


@dataclasses.dataclass(kw_only=True, eq=False)
class Follow:
    """Options for a `backup` or `copy` that keeps following new commits, and the handle that stops it.

    Attributes:
        hold_gc: Seconds for which garbage collection is held back after the follower's last progress.
        buffer_bytes: Memory for changes. A larger backlog or transaction is sorted in a temporary file, which may take
            256 times as much.
        api_v1: Allow a source with API v1, where a raw put into a watched region can crash TiKV.
        any_version: Allow the versions of TiKV that a watch can crash, for builds that have the fix.
        hand_over: For `backup`: when it stops while a newer log is being written in a sibling folder, close this log
            permanently, so that it no longer holds back garbage collection. False keeps the log resumable.
    """

    hold_gc: float = 86_400.0
    buffer_bytes: int = 32 << 20
    api_v1: bool = False
    any_version: bool = False
    is_stopped: bool = dataclasses.field(default=False, init=False)
    is_paused: bool = dataclasses.field(default=False, init=False)
    hand_over: bool = True

    def __post_init__(self) -> None:
        if check_seconds("hold_gc", self.hold_gc, high=MAX_BARRIER_TTL_S) < 1:
            raise InvalidArgument(f"hold_gc must be at least 1 second, not {self.hold_gc}")
        check_count("buffer_bytes", self.buffer_bytes, low=MIN_BUFFER_BYTES)
        check_flag("api_v1", self.api_v1)
        check_flag("any_version", self.any_version)
        check_flag("hand_over", self.hand_over)

    def stop(self) -> None:
        """Make the call return once it has stored all commits up to now. Safe in any thread or signal handler.

        A copy is then finished for good. It first waits until its source has had no commit for 10 seconds.
        """
        self.is_stopped = True

    def pause(self) -> None:
        """Make the call raise Paused soon, without catching up or finishing a copy. Safe wherever `stop` is."""
        self.is_paused = True


def follow_options(follow: bool | Follow) -> Follow | None:
    """Convert the argument `follow` to a `Follow`, or to None if it is False. Raises WrongType."""
    if isinstance(follow, bool):
        return Follow() if follow else None
    if not isinstance(follow, Follow):
        raise WrongType(f"follow must be True, False or a Follow, not {type(follow).__name__}")
    return follow
