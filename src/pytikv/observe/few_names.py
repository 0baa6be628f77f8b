"""A limit on the different names that a sink keeps figures for, such as those of tables and of ranges."""


class FewNames:
    """Admits the first `most` names. Threads that race may each add one more."""

    __slots__ = ("_known", "_most", "_other")

    def __init__(self, most: int, other: str) -> None:
        self._most = most
        self._other = other
        self._known: set[str] = set()

    def label(self, name: str) -> str:
        """Return a name if it is admitted, or else the label that all further names share."""
        if name not in self._known:
            if len(self._known) >= self._most:
                return self._other
            self._known.add(name)
        return name
