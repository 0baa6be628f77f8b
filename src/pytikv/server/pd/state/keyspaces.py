"""Keyspaces: named, disjoint parts of the key space of API v2.

`DEFAULT` has id 0 and always exists. Others get ids from 1 on and keep them forever. Not thread-safe.
Source: PD pkg/keyspace (names, ids, states), kvproto keyspacepb.
"""

import copy
import re
from collections.abc import Mapping
from typing import Final

from pytikv.codec.api import DEFAULT_KEYSPACE_ID, MAX_KEYSPACE_ID, keyspace_ranges
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.errors import PdError

DEFAULT_KEYSPACE: Final = "DEFAULT"
_NAME: Final = re.compile(r"[-A-Za-z0-9_]{1,64}")
_NEXT_STATES: Final = {
    keyspacepb.ENABLED: (keyspacepb.DISABLED,),
    keyspacepb.DISABLED: (keyspacepb.ENABLED, keyspacepb.ARCHIVED),
    keyspacepb.ARCHIVED: (keyspacepb.TOMBSTONE,),
    keyspacepb.TOMBSTONE: (),
}


class Keyspaces:
    """Keyspaces by name and by id. Do not change the messages."""

    def __init__(self) -> None:
        self._by_name: dict[str, keyspacepb.KeyspaceMeta] = {}
        self._by_id: dict[int, keyspacepb.KeyspaceMeta] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def add(self, meta: keyspacepb.KeyspaceMeta) -> None:
        """Add a new keyspace, or a keyspace from storage."""
        self._by_name[meta.name] = meta
        self._by_id[meta.id] = meta

    def make(self, name: str, now_s: int, config: Mapping[str, str] | None = None) -> keyspacepb.KeyspaceMeta:
        """Create a keyspace without adding it. Raises PdError for an invalid or used name, or if no id is left."""
        if not _NAME.fullmatch(name):
            raise PdError(
                f"illegal keyspace name {name}, should contain only alphanumerical and underline",
                type=pdpb.INVALID_VALUE,
            )
        if name in self._by_name:
            raise PdError("keyspace already exists", type=pdpb.DUPLICATED_ENTRY)
        keyspace_id = DEFAULT_KEYSPACE_ID if name == DEFAULT_KEYSPACE else max(self._by_id, default=0) + 1
        if keyspace_id > MAX_KEYSPACE_ID:
            raise PdError("no keyspace id is left", type=pdpb.UNKNOWN)
        return keyspacepb.KeyspaceMeta(
            id=keyspace_id,
            name=name,
            state=keyspacepb.ENABLED,
            created_at=now_s,
            state_changed_at=now_s,
            config=config or {},
        )

    def by_name(self, name: str) -> keyspacepb.KeyspaceMeta:
        """Return a keyspace by name. Raises PdError ENTRY_NOT_FOUND."""
        return _found(self._by_name.get(name))

    def by_id(self, keyspace_id: int) -> keyspacepb.KeyspaceMeta:
        """Return a keyspace by id. Raises PdError ENTRY_NOT_FOUND."""
        return _found(self._by_id.get(keyspace_id))

    def all(self) -> list[keyspacepb.KeyspaceMeta]:
        """Return all keyspaces, ordered by id."""
        return [self._by_id[keyspace_id] for keyspace_id in sorted(self._by_id)]

    def borders(self) -> set[bytes]:
        """Return the region keys where keyspaces begin and end. PD splits regions there, with any API version."""
        return {key for keyspace_id in list(self._by_id) for part in keyspace_ranges(keyspace_id) for key in part}


def has_own_gc(config: Mapping[str, str | None]) -> bool:
    """Return whether a keyspace with this configuration has its own safe points and barriers."""
    return config.get("gc_management_type") == "keyspace_level"


def with_state(meta: keyspacepb.KeyspaceMeta, state: int, now_s: int) -> keyspacepb.KeyspaceMeta:
    """Return a keyspace with another state. Raises PdError if the new state cannot follow the current state."""
    if meta.id == DEFAULT_KEYSPACE_ID:
        raise PdError("[PD:keyspace:ErrModifyDefaultKeyspace]cannot modify default keyspace's state")
    changed = copy.deepcopy(meta)
    if state != meta.state:
        if state not in _NEXT_STATES[meta.state]:
            names = keyspacepb.KeyspaceState.Name(meta.state), keyspacepb.KeyspaceState.Name(state)
            raise PdError(f"cannot change keyspace state from {names[0]} to {names[1]}")
        changed.state, changed.state_changed_at = state, now_s  # type: ignore[assignment]  # enums are numbers here
    return changed


def with_config(meta: keyspacepb.KeyspaceMeta, changes: Mapping[str, str | None]) -> keyspacepb.KeyspaceMeta:
    """Return a keyspace with another configuration; None removes a key.

    Raises PdError if the keyspace is archived, or would get its own safe points, which only a new keyspace can.
    """
    if has_own_gc(changes):
        raise PdError("[PD:keyspace:ErrUnsupportedOperationInKeyspace]keyspace level GC")
    if meta.state not in (keyspacepb.ENABLED, keyspacepb.DISABLED):
        raise PdError(f"cannot change config for keyspace with state {keyspacepb.KeyspaceState.Name(meta.state)}")
    changed = copy.deepcopy(meta)
    for key, value in changes.items():
        if value is None:
            changed.config.pop(key, None)
        else:
            changed.config[key] = value
    return changed


def _found(meta: keyspacepb.KeyspaceMeta | None) -> keyspacepb.KeyspaceMeta:
    if meta is None:
        raise PdError("[PD:keyspace:ErrKeyspaceNotFound]keyspace does not exist", type=pdpb.ENTRY_NOT_FOUND)
    return meta
