"""Faults that pytikv's own stores can simulate: lost connections, slow messages, full disks. Pure.

Every command to a store contains all of its faults, so earlier commands do not matter.
"""

import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from typing import Any


@dataclasses.dataclass(slots=True)
class Faults:
    """The faults of a cluster, by the names of its stores."""

    cut: set[frozenset[str]] = dataclasses.field(default_factory=set)
    """Pairs of stores that cannot exchange messages."""
    latency_s: dict[str, float] = dataclasses.field(default_factory=dict)
    full: set[str] = dataclasses.field(default_factory=set)

    def __bool__(self) -> bool:
        return bool(self.cut or any(self.latency_s.values()) or self.full)

    def separate(self, one: Iterable[str], other: Iterable[str]) -> None:
        """Disconnect the stores of `one` from the stores of `other`."""
        self.cut |= {frozenset(pair) for pair in itertools.product(one, other) if pair[0] != pair[1]}

    def forget(self, name: str) -> None:
        """End the faults of a store that is removed."""
        self.cut = {pair for pair in self.cut if name not in pair}
        self.latency_s.pop(name, None)
        self.full.discard(name)

    def clear(self) -> None:
        """End all faults."""
        self.cut, self.latency_s, self.full = set(), {}, set()

    def describe(self) -> list[str]:
        """Return one sentence for each fault."""
        return [
            *sorted(f"{min(pair)} and {max(pair)} are disconnected" for pair in self.cut),
            *(f"{name} delays its messages by {delay:g} s" for name, delay in sorted(self.latency_s.items()) if delay),
            *(f"{name} simulates a full disk" for name in sorted(self.full)),
        ]

    def cut_ids(self, ids: Mapping[str, int]) -> set[frozenset[int]]:
        """Return `cut` with the ids of the stores."""
        return {frozenset(ids[name] for name in pair) for pair in self.cut if pair <= ids.keys()}

    def of(self, name: str, ids: Mapping[str, int]) -> dict[str, Any]:
        """Return the faults to send to the store `name`. `ids`: the store ids by name."""
        unheard = {other for pair in self.cut if name in pair for other in pair if other != name}
        state: dict[str, Any] = {}
        if unheard:
            state["isolate"] = sorted(ids[other] for other in unheard if other in ids)
        if self.latency_s.get(name):
            state["latency_ms"] = round(self.latency_s[name] * 1000)
        if name in self.full:
            state["disk_full"] = True
        return state
