"""Finds a keyspace by its name, and decides whether a client can use it."""

from typing import Final

from pytikv.client.pd.client import LOAD_KEYSPACE, PdClient
from pytikv.client.pd.status import header_error
from pytikv.errors import ConfigError, ConnectionFailed
from pytikv.proto import keyspacepb_pb2 as keyspacepb

_TSO_GROUP: Final = "tso_keyspace_group_id"  # in a keyspace's config; pd pkg/keyspace/keyspace.go


async def _find(pd: PdClient, name: str, deadline: float) -> keyspacepb.KeyspaceMeta:
    """Return a keyspace. Raises like `PdClient`, and ConfigError if the keyspace does not exist."""
    request = keyspacepb.LoadKeyspaceRequest(name=name)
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


async def load_keyspace(pd: PdClient, name: str, deadline: float, *, needs_timestamps: bool = False) -> int:
    """Return the id of a keyspace. Raises ConfigError if the keyspace does not exist or is not enabled.

    With `needs_timestamps` also if the keyspace does not use PD's default clock.
    """
    keyspace = await _find(pd, name, deadline)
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
