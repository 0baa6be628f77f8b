"""Finds a keyspace by its name, and decides whether a client can use it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from pytikv.client.pd.status import header_error
from pytikv.errors import ConfigError, ConnectionFailed
from pytikv.proto import keyspacepb_pb2 as keyspacepb

LOAD_KEYSPACE: Final = "/keyspacepb.Keyspace/LoadKeyspace"
_TSO_GROUP: Final = "tso_keyspace_group_id"  # in a keyspace's config; pd pkg/keyspace/keyspace.go


class _Pd(Protocol):
    """The part of `PdClient` that is used here."""

    @property
    def cluster_id(self) -> int: ...
    @property
    def detour(self) -> str | None: ...
    async def call(self, path: str, request: Any, response: Callable[[bytes], Any], deadline: float) -> Any: ...


async def find_keyspace(pd: _Pd, name: str, deadline: float) -> keyspacepb.KeyspaceMeta:
    """Return a keyspace. Raises like `PdClient`, and ConfigError if the keyspace does not exist."""
    request = keyspacepb.LoadKeyspaceRequest(name=name)
    answer: keyspacepb.LoadKeyspaceResponse
    try:
        answer = await pd.call(LOAD_KEYSPACE, request, keyspacepb.LoadKeyspaceResponse.FromString, deadline)
    except ConnectionFailed as failure:
        follower = pd.detour
        if follower is None:
            raise
        # PD does not forward LoadKeyspace. The import is here because a detour is rare.
        from pytikv.client.pd.etcd import stored_keyspace

        stored = await stored_keyspace(pd, name, deadline)
        if stored is None:
            raise ConnectionFailed(f"PD at {follower} knows no keyspace {name!r}; {failure}") from None
        return stored
    error = header_error(answer.header)
    if error is not None:
        raise ConfigError(
            f"could not load keyspace {name!r}: {error.message or 'no such keyspace'}; "
            "create it with `pytikv keyspace create NAME`"
        )
    return answer.keyspace


def usable_id(keyspace: keyspacepb.KeyspaceMeta, name: str, *, needs_timestamps: bool) -> int:
    """Return the id of the keyspace `name`. Raises ConfigError if the keyspace is not enabled.

    With `needs_timestamps` also if the keyspace does not use PD's default clock.
    """
    if keyspace.state != keyspacepb.ENABLED:
        state = keyspacepb.KeyspaceState.Name(keyspace.state)
        raise ConfigError(f"keyspace {name!r} is {state.lower()}")
    group = keyspace.config.get(_TSO_GROUP, "0")
    if needs_timestamps and group.isdecimal() and int(group):
        raise ConfigError(
            f"keyspace {name!r} gets its timestamps from keyspace group {group} ({_TSO_GROUP}), but pytikv can "
            "only use those of the default group 0, so transactions would miss each other's commits: use a "
            "keyspace of group 0"
        )
    return keyspace.id
