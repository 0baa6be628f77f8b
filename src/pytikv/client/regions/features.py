"""The features that some versions of TiKV lack, with the first version of each, and the versions that are tested.

A store skips request fields that it does not know, so its response does not show that a feature is missing. Other
requests of a later version crash it. The client therefore goes by the versions that PD reports. Any store can become a
region's leader while a request is retried, so a feature counts as missing if any store lacks it. A store of unknown
version counts as the oldest.

`request_forms` says which requests use a feature. docs/reference/versions.md has a row for each `Feature`.

Source: the release tags of TiKV (src/storage/txn/commands/mod.rs, src/server/service/kv.rs) and their kvproto.
"""

from __future__ import annotations

import enum
import functools
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.errors import UnsupportedByServer

if TYPE_CHECKING:
    from pytikv.client.regions.stores import CachedStore, StoreCache


OLDEST_TESTED: Final = "6.5"
"""The oldest line of TiKV on which tests have run."""

_Release = tuple[int, ...]

_EARLY_PREVIEWS: Final = ("9.0.0-alpha", "9.0.0-beta.1")
_ALL_PREVIEWS: Final = ("9.0.0-alpha", "9.0.0-beta")


class Feature(enum.Enum):
    """A feature: its first version, its name in messages, and the beginnings of later versions that lack it too."""

    RC_CHECK_TS = "6.0.0", 'isolation="RCCheckTS"'
    ONLY_IF_EXISTS = "6.3.0", "only_if_exists"
    CONSTRAINT_CHECK = "6.3.0", "a pessimistic prewrite of keys without locks"
    # TiKV has the mode since 6.5, but only 7.1 checks `for_update_ts_constraints`, which reveal a lost lock.
    # 7.1 still panics on such a lock if a late request takes it after the commit (fixed by tikv commit a24d9d6838).
    FORCE_LOCK = "7.2.0", "fair_locking"
    # TiKV 7.3 has the request, but ignores its region and silently ends all subscriptions with that request id.
    DEREGISTER = "7.4.0", "ending single subscriptions of a watch"
    REGION_ROLLBACK = "7.6.0", "rollback of a transaction's pessimistic locks in a whole region"
    LISTED_PESSIMISTIC_LOCKS = "7.6.0", "listing pessimistic locks"
    PIPELINED = "8.0.0", "pipelined transactions"
    WATCHED_LOCKS_BY_RANGE = "8.5.0", "resolved timestamps for a part of a region"
    # Master builds call themselves 9.0.0-beta.2, and have three features that the released beta.2 lacks. The response
    # shows whether a store has the first two. Nothing can safely test the third, so it is refused for both.
    COMMIT_TIMESTAMPS = "8.5.6", "get_with_commit_ts", _EARLY_PREVIEWS
    CAS_DELETE = "9.0.0", "deletion by compare_and_swap", _EARLY_PREVIEWS
    SHARED_LOCKS = "8.5.6", "shared locks", _ALL_PREVIEWS

    def __init__(self, since: str, title: str, previews: tuple[str, ...] = ()) -> None:
        self.since = since
        self.title = title
        # Nightly builds are numbered as alphas of the next release, and may be older than the feature.
        self._previews = (f"{since}-alpha", *previews)

    def is_missing_in(self, version: str, git_hash: str) -> bool:
        """Return whether a store lacks the feature, or may lack it. pytikv's own stores have no git hash."""
        if _release(version) < _release(self.since):
            return True
        return git_hash != "" and version.removeprefix("v").startswith(self._previews)

    def _is_missing_at(self, store: CachedStore) -> bool:
        return self.is_missing_in(store.version, store.git_hash) and _serves_requests(store)

    def missing_at(self, stores: StoreCache) -> CachedStore | None:
        """Return a store that lacks the feature, or None. Later calls notice that the store was upgraded or removed."""
        found = None
        for store in stores.entries():
            if self._is_missing_at(store):
                stores.refresh_if_old(store)
                found = found or store
        return found

    async def require(self, stores: StoreCache, deadline: float) -> None:
        """Raise UnsupportedByServer if a store lacks the feature. PD is asked about stores that have just joined."""
        while (store := self.missing_at(stores)) is not None:
            if not store.address:
                await stores.resolve(store.id, deadline)
            # The version may also have arrived in the background since the check above.
            if not self._is_missing_at(store):
                continue
            raise UnsupportedByServer(
                f"TiKV {store.version or 'of unknown version'} at {store.address} does not support {self.title}: "
                f"this needs TiKV {self.since} or later"
            )


def _serves_requests(store: CachedStore) -> bool:
    return not store.is_tombstone and not is_tiflash(store.labels)


def is_before(version: str, line: str) -> bool:
    """Return whether a version is older than a line of releases such as "6.5", or unknown."""
    return _release(version) < _release(f"{line}.0")


def is_untested(version: str) -> bool:
    """Return whether a version of TiKV is older than all tested ones, or unknown."""
    return is_before(version, OLDEST_TESTED)


def untested_versions(stores: StoreCache) -> list[str]:
    """Return the untested versions among the stores, each once."""
    versions = {store.version for store in stores.entries() if _serves_requests(store)}
    return sorted(version or "of unknown version" for version in versions if is_untested(version))


_CRASHED_BY_WATCH: Final[dict[tuple[_Release, _Release], str]] = {
    ((), (6, 0, 0)): OLDEST_TESTED,
    ((7, 1, 6), (7, 1, 6)): "7.5.6",
    ((7, 5, 5), (7, 5, 5)): "7.5.6",
    ((8, 3, 0), (8, 5, 3)): "8.5.4",
}
"""The first and last release that a watch can crash, and what to use instead.

Up to 6.0, the feed decodes each raw write to a watched region as a transaction's, even with API v2, and panics.
7.1.6 and 7.5.5 panic when they filter rows by the watched range (tikv#18142). From 8.4.0 on, `push_lock` in
components/cdc/src/delegate.rs asserts that a key has no other lock, which is false after some rollbacks (tikv#18498,
tikv#19048). In 8.3.0, the same rollbacks make the count of a transaction's locks negative, which is asserted too. The
previews of 9.0 have the assertion of 8.4.0. Master builds have been free of it since November 2025, but call themselves
beta.2, so the released beta.2 is recognized by its commit.
"""
_RELEASED_BETA_2: Final = "2029ff019ce6"


def safe_for_watch_instead(version: str, git_hash: str) -> str | None:
    """Return the version to use instead if a watch can crash this one, otherwise None. pytikv's stores are safe."""
    release = _release(version)
    if not git_hash:
        return None
    if version.removeprefix("v").startswith(_EARLY_PREVIEWS) or git_hash.startswith(_RELEASED_BETA_2):
        return "8.5.4, or a build of 9.0 from November 2025"
    return next((fixed for (first, last), fixed in _CRASHED_BY_WATCH.items() if first <= release <= last), None)


def require_safe_watch(stores: Iterable[CachedStore]) -> None:
    """Raise UnsupportedByServer if a watch can crash one of the stores."""
    for store in stores:
        instead = safe_for_watch_instead(store.version, store.git_hash)
        if instead is not None and not is_tiflash(store.labels):
            raise UnsupportedByServer(
                f"a watch can crash TiKV {store.version or 'of unknown version'} at {store.address}, because of a bug "
                f"in its change feed: use TiKV {instead} or later. If this build has the fix, pass any_version=True"
            )


@functools.lru_cache(64)
def _release(version: str) -> _Release:
    """Return the three numbers of a version. An unknown version has none, so it sorts before all others."""
    found = re.match(r"v?(\d+)\.(\d+)\.(\d+)", version)
    return () if found is None else tuple(map(int, found.groups()))
