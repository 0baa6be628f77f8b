"""The followers (`backup --follow`, `copy --follow`) that run in this process, for the metrics."""

from typing import Final, Protocol


class Followed(Protocol):
    """What the metrics read from a follower, in any thread."""

    @property
    def labels(self) -> tuple[str, str]:
        """The operation and the target."""
        ...

    @property
    def lag(self) -> float:
        """The seconds by which the target is behind the source."""
        ...

    @property
    def changes(self) -> int:
        """The number of changes that were passed on."""
        ...


RUNNING: Final[set[Followed]] = set()
