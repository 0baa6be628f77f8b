"""The time that calls of each service class may take: a table that all views of one client share.

`connect(url, sla={"core": 0.05, "background": 0.2})` creates it. `client.sla["core"] = 0.08` changes it for all views
and threads, for calls that begin later. The option `service_class` or `with pytikv.context(service_class="core"):`
selects the class of a call. Its seconds replace `timeout`.
"""

import math
from collections.abc import Iterator, Mapping, MutableMapping

from pytikv.errors import InvalidArgument, WrongType


class Sla(MutableMapping[str, float]):
    """Seconds that calls may take, by service class. Thread-safe.

    Seconds must be positive and finite; other values raise InvalidArgument or WrongType.
    """

    __slots__ = ("_seconds",)

    def __init__(self, classes: Mapping[str, float] | None = None) -> None:
        self._seconds: dict[str, float] = {}
        self.update(classes or {})

    def __getitem__(self, name: str) -> float:
        return self._seconds[name]

    def seconds(self, name: str) -> float:
        """Return the seconds of a class. Raises InvalidArgument if the class does not exist."""
        found = self._seconds.get(name)
        if found is None:
            known = ", ".join(repr(one) for one in sorted(self._seconds)) or "no classes"
            raise InvalidArgument(f"service class {name!r} is unknown: the client's sla has {known}")
        return found

    def __setitem__(self, name: str, seconds: float) -> None:
        if not isinstance(name, str) or not name:
            raise WrongType(f"the name of a service class must be a non-empty string, not {name!r}")
        if isinstance(seconds, bool) or not isinstance(seconds, int | float):
            raise WrongType(f"service class {name!r}: the seconds must be a number, not {type(seconds).__name__}")
        if not 0 < seconds < math.inf:
            raise InvalidArgument(f"service class {name!r}: the seconds must be positive and finite, not {seconds}")
        self._seconds[name] = seconds

    def __delitem__(self, name: str) -> None:
        del self._seconds[name]

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._seconds))

    def __len__(self) -> int:
        return len(self._seconds)

    def __hash__(self) -> int:
        # The hash is constant, because the contents can change.
        return hash(Sla)

    def __repr__(self) -> str:
        return f"Sla({self._seconds!r})"
