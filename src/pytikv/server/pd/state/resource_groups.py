"""Resource groups: their durable settings, and their token buckets and consumption, which are only in memory.

A group belongs to a keyspace; requests without one use the null keyspace. Every keyspace has an unlimited group
``default``, which cannot be deleted. All groups use RU mode (request units), the only mode that exists in practice.
Adding an existing group replaces it, because clients repeat requests.

Clients watch the settings of the null keyspace's groups, so changes are reported to `MetaValues`. After a restart,
buckets start with their initial tokens. Errors are PdErrors without a type: failed calls with PD's
texts. Thread-safe. Sources: PD pkg/mcs/resourcemanager/server {manager,keyspace_manager,resource_group}.go.
"""

import copy
import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Final

from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.rt.locks import mutex
from pytikv.server.pd.config_defaults import DEFAULTS
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.state.meta_values import MetaValues
from pytikv.server.pd.state.storage import RESOURCE_GROUP_PREFIX, MetaStorage
from pytikv.server.pd.state.token_bucket import Grant, GroupBucket, Limits

DEFAULT_GROUP: Final = "default"
_MAX_NAME: Final = 32
_MAX_PRIORITY: Final = 16
_MIDDLE_PRIORITY: Final = 8
_MAX_RATE: Final = 2**31 - 1
_SETTINGS_PATH: Final = b"resource_group/settings/"
_CONTROLLER_PATH: Final = b"resource_group/controller"
_CONTROLLER: Final = {name: value for name, value in DEFAULTS["controller"].items() if not name.startswith("push-")}
"""The configuration of clients' resource control: PD's defaults, which anybody may change in `MetaValues`."""
_Key = tuple[int, str]


def _error(code: str, text: str) -> PdError:
    return PdError(f"[PD:resourcemanager:{code}]{text}")


class _Group:
    """A group's settings, bucket and consumption."""

    def __init__(self, settings: rmpb.ResourceGroup) -> None:
        self.settings = settings
        self.bucket = GroupBucket(_limits(settings), settings.r_u_settings.r_u.tokens)
        self.consumed = rmpb.Consumption()

    def to_proto(self, *, with_stats: bool) -> rmpb.ResourceGroup:
        shown = copy.deepcopy(self.settings)
        shown.r_u_settings.r_u.tokens = self.bucket.tokens
        if with_stats:
            shown.RUStats.CopyFrom(self.consumed)
        return shown


class ResourceGroups:
    """All groups of one PD. Loads the groups in `storage`."""

    def __init__(
        self,
        storage: MetaStorage,
        writer: AbstractContextManager[object],
        now_s: Callable[[], float],
        values: MetaValues,
    ) -> None:
        self._storage = storage
        self._writer = writer
        self._now_s = now_s
        self._values = values
        self._mutex = mutex()
        self._groups: dict[_Key, _Group] = {}
        for _, data in storage.scan(RESOURCE_GROUP_PREFIX):
            settings = rmpb.ResourceGroup.FromString(data)
            self._groups[settings.keyspace_id.value, settings.name] = _Group(settings)
        self._ensure_default(NULL_KEYSPACE_ID)
        shown = (group.settings for (keyspace_id, _), group in self._groups.items() if keyspace_id == NULL_KEYSPACE_ID)
        if not values.get(_CONTROLLER_PATH):
            values.load([(_CONTROLLER_PATH, json.dumps(_CONTROLLER).encode())])
        values.load((_SETTINGS_PATH + group.name.encode(), group.SerializeToString()) for group in shown)

    def __iter__(self) -> Iterator[tuple[int, str, rmpb.ResourceGroup]]:
        """Iterate over all groups: keyspace, name, and settings with statistics."""
        with self._mutex:
            return iter([(*key, group.to_proto(with_stats=True)) for key, group in sorted(self._groups.items())])

    # --- settings -----------------------------------------------------------------------------------------------------

    def in_keyspace(self, keyspace_id: int, *, with_stats: bool = False) -> list[rmpb.ResourceGroup]:
        """Return the groups of a keyspace, ordered by name."""
        with self._mutex:
            self._ensure_default(keyspace_id)
            names = sorted(name for keyspace, name in self._groups if keyspace == keyspace_id)
            return [self._groups[keyspace_id, name].to_proto(with_stats=with_stats) for name in names]

    def get(self, keyspace_id: int, name: str, *, with_stats: bool = False) -> rmpb.ResourceGroup:
        """Return a group. Raises PdError."""
        with self._mutex:
            return self._found(keyspace_id, name).to_proto(with_stats=with_stats)

    def add(self, group: rmpb.ResourceGroup) -> None:
        """Add or replace a group. Writes to disk. Raises PdError."""
        _check(group)
        key = keyspace_of(group), group.name
        self._save(key, group)
        with self._mutex:
            self._ensure_default(key[0])
            self._groups[key] = _Group(_copy(group, key[0]))

    def modify(self, group: rmpb.ResourceGroup) -> None:
        """Change a group's settings. Adds the given tokens to its bucket. Writes to disk. Raises PdError."""
        key = keyspace_of(group), group.name
        if not group.name:
            raise _error("ErrInvalidGroup", "invalid group settings, please check the group name")
        with self._mutex:
            present = self._found(*key)
            if group.mode != present.settings.mode:
                raise PdError("only support reconfigure in same mode, maybe you should delete and create a new one")
            if group.priority > _MAX_PRIORITY:
                raise PdError("invalid resource group priority, the value should be in [0,16]")
            if not group.HasField("r_u_settings"):
                raise PdError("invalid resource group settings, RU mode should set RU settings")
        self._save(key, group)
        with self._mutex:
            present.settings = _copy(group, key[0])
            present.bucket.change(_limits(group), group.r_u_settings.r_u.tokens)

    def delete(self, keyspace_id: int, name: str) -> None:
        """Delete a group. Writes to disk. Raises PdError."""
        with self._mutex:
            self._check_keyspace(keyspace_id)
            if name == DEFAULT_GROUP:
                raise _error("ErrDeleteReservedGroup", "cannot delete reserved group")
            self._found(keyspace_id, name)
        self._save((keyspace_id, name), None)
        with self._mutex:
            self._groups.pop((keyspace_id, name), None)

    # --- tokens -------------------------------------------------------------------------------------------------------

    def request(self, keyspace_id: int, name: str, wanted: float, period_s: float, client: int) -> Grant:
        """Grant request units to a client. Raises PdError if the group does not exist."""
        with self._mutex:
            return self._found(keyspace_id, name).bucket.request(self._now_s(), wanted, period_s, client)

    def consume(self, keyspace_id: int, name: str, consumption: rmpb.Consumption) -> None:
        """Add to a group's consumption. Raises PdError if the group does not exist."""
        with self._mutex:
            total = self._found(keyspace_id, name).consumed
            for field in consumption.DESCRIPTOR.fields:
                setattr(total, field.name, getattr(total, field.name) + getattr(consumption, field.name))

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _check_keyspace(self, keyspace_id: int) -> None:
        if not any(known == keyspace_id for known, _ in self._groups):
            raise _error("ErrKeyspaceNotExists", f"the keyspace does not exist with id {keyspace_id}")

    def _found(self, keyspace_id: int, name: str) -> _Group:
        if name == DEFAULT_GROUP:
            self._ensure_default(keyspace_id)
        self._check_keyspace(keyspace_id)
        group = self._groups.get((keyspace_id, name))
        if group is None:
            raise _error("ErrGroupNotExists", f"the {name} resource group does not exist")
        return group

    def _ensure_default(self, keyspace_id: int) -> None:
        """Create the keyspace's default group if necessary. It is not saved, because it can always be created again."""
        key = keyspace_id, DEFAULT_GROUP
        if key not in self._groups:
            bucket = rmpb.TokenBucket(settings=rmpb.TokenLimitSettings(fill_rate=_MAX_RATE, burst_limit=-1))
            settings = rmpb.GroupRequestUnitSettings(r_u=bucket)
            group = rmpb.ResourceGroup(
                name=DEFAULT_GROUP, mode=rmpb.RUMode, priority=_MIDDLE_PRIORITY, r_u_settings=settings
            )
            self._groups[key] = _Group(_copy(group, keyspace_id))

    def _save(self, key: _Key, group: rmpb.ResourceGroup | None) -> None:
        data = None if group is None else _copy(group, key[0]).SerializeToString()
        with self._writer:
            self._storage.write({_storage_key(key): data}, sync=True)
            if key[0] == NULL_KEYSPACE_ID:
                self._values.show(_SETTINGS_PATH + key[1].encode(), data)


def keyspace_of(message: Any) -> int:
    """Return the keyspace of a message, or the null keyspace if it names none."""
    return int(message.keyspace_id.value) if message.HasField("keyspace_id") else NULL_KEYSPACE_ID


def _copy(group: rmpb.ResourceGroup, keyspace_id: int) -> rmpb.ResourceGroup:
    """Return the settings to store: with the keyspace, without statistics."""
    kept = copy.deepcopy(group)
    kept.keyspace_id.value = keyspace_id
    kept.ClearField("RUStats")
    return kept


def _limits(group: rmpb.ResourceGroup) -> Limits:
    settings = group.r_u_settings.r_u.settings
    return Limits(settings.fill_rate, settings.burst_limit)


def _check(group: rmpb.ResourceGroup) -> None:
    if not 0 < len(group.name.encode()) <= _MAX_NAME:
        raise _error("ErrInvalidGroup", "invalid group settings, please check the group name")
    if group.priority > _MAX_PRIORITY:
        raise _error("ErrInvalidGroup", "invalid group settings, please check the group priority")
    if group.mode != rmpb.RUMode:
        raise _error("ErrInvalidGroup", "invalid group settings, please check the group mode")


def _storage_key(key: _Key) -> bytes:
    return RESOURCE_GROUP_PREFIX + key[0].to_bytes(4, "big") + key[1].encode()
