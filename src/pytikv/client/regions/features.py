"""The features of TiKV that the client must not use with older stores, and the first version of each.

A store ignores request fields that it does not know, so its response does not show that a feature is missing. The
client therefore goes by the versions that PD reports. Any store can become a region's leader while a request is
retried, so a feature counts as missing if any store lacks the feature. A store of unknown version counts as new.

Source: the release branches of TiKV (src/storage/txn/commands/mod.rs, src/server/service/kv.rs).
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.regions.stores import CachedStore, StoreCache
from pytikv.errors import UnsupportedByServer

__all__ = ["CAS_DELETE", "FORCE_LOCK", "PIPELINED", "SHARED_LOCKS", "Feature", "require_safe_watch"]


class Feature(NamedTuple):
    """A feature. `previews` are the beginnings of later version numbers that lack the feature too."""

    name: str
    since: tuple[int, int, int]
    previews: tuple[str, ...] = ()

    def is_missing_in(self, version: str, git_hash: str) -> bool:
        """Return whether a store is known to lack the feature. pytikv's own stores have no git hash."""
        release = _release(version)
        if release is not None and release < self.since:
            return True
        return git_hash != "" and version.removeprefix("v").startswith(self.previews)

    def missing_at(self, stores: StoreCache) -> CachedStore | None:
        """Return a store that lacks the feature, or None. Later calls notice that the store was upgraded or removed."""
        found = None
        for store in stores.entries():
            if self.is_missing_in(store.version, store.git_hash) and not (
                store.is_tombstone or is_tiflash(store.labels)
            ):
                stores.refresh_if_old(store)
                found = found or store
        return found

    def require(self, stores: StoreCache) -> None:
        """Raise UnsupportedByServer if a store lacks the feature."""
        store = self.missing_at(stores)
        if store is not None:
            since = ".".join(map(str, self.since))
            raise UnsupportedByServer(
                f"TiKV {store.version} at {store.address} has no {self.name}: this needs TiKV {since} or later"
            )


FORCE_LOCK: Final = Feature("safe force-lock mode", (7, 1, 0))
"""TiKV has the mode since 6.5, but only 7.1 checks `for_update_ts_constraints`, which reveal a lost lock."""

PIPELINED: Final = Feature("pipelined transactions", (8, 0, 0))

SHARED_LOCKS: Final = Feature("shared locks", (8, 5, 6), ("9.0.0-alpha", "9.0.0-beta"))
"""A request for a shared lock crashes a store without them. So master builds, numbered like a beta, count as betas."""

CAS_DELETE: Final = Feature("deletion by compare_and_swap", (9, 0, 0), ("9.0.0-alpha", "9.0.0-beta.1"))
"""Master builds have the feature, but report the version number of beta.2, which lacks it.

The option `cas_delete` tells them apart.
"""


_CRASHED_BY_WATCH: Final = {
    ((7, 1, 6), (7, 1, 6)): "7.5.6",
    ((7, 5, 5), (7, 5, 5)): "7.5.6",
    ((8, 3, 0), (8, 5, 3)): "8.5.4",
}
"""The first and last release that a watch can crash, and what to use instead.

7.1.6 and 7.5.5 panic when they filter rows by the watched range (tikv#18142). From 8.4.0 on, `push_lock` in
components/cdc/src/delegate.rs asserts that a key has no other lock, which is false after some rollbacks (tikv#18498,
tikv#19048). In 8.3.0, the same rollbacks make the count of a transaction's locks negative, which is asserted too. The
previews of 9.0 have the assertion of 8.4.0. Master builds have been free of it since November 2025, but call themselves
beta.2, so the released beta.2 is recognized by its commit.
"""
_PREVIEWS_CRASHED_BY_WATCH: Final = ("9.0.0-alpha", "9.0.0-beta.1")
_RELEASED_BETA_2: Final = "2029ff019ce6"


def safe_for_watch_instead(version: str, git_hash: str) -> str | None:
    """Return the version to use instead if a watch can crash this one, otherwise None. pytikv's stores are safe."""
    release = _release(version)
    if not git_hash or release is None:
        return None
    if version.removeprefix("v").startswith(_PREVIEWS_CRASHED_BY_WATCH) or git_hash.startswith(_RELEASED_BETA_2):
        return "8.5.4, or a build of 9.0 from November 2025"
    return next((fixed for (first, last), fixed in _CRASHED_BY_WATCH.items() if first <= release <= last), None)


def require_safe_watch(stores: Iterable[CachedStore]) -> None:
    """Raise UnsupportedByServer if a watch can crash one of the stores."""
    for store in stores:
        instead = safe_for_watch_instead(store.version, store.git_hash)
        if instead is not None and not is_tiflash(store.labels):
            raise UnsupportedByServer(
                f"a watch can crash TiKV {store.version} at {store.address}, because of a bug in its change feed: "
                f"use TiKV {instead} or later. If this build has the fix, pass any_version=True"
            )


@functools.lru_cache(64)
def _release(version: str) -> tuple[int, ...] | None:
    found = re.match(r"v?(\d+)\.(\d+)\.(\d+)", version)
    return None if found is None else tuple(map(int, found.groups()))
