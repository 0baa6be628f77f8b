"""The options of `pytikv tikv-server`: flags, and a TOML file. They have the names of TiKV's options. Flags have
precedence.

TiKV's other options are accepted without effect and named in the log, so that a file for a real TiKV works. Sources:
TiKV cmd/tikv-server, src/config/mod.rs; `raft-store` was the name of `raftstore` before TiKV 2.0.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Final

from pytikv.errors import ConfigError
from pytikv.server.config import StoreOptions
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.ports import check_exposure, checked_address
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.raftstore.timing import Timing
from pytikv.server.store_config_names import KNOWN
from pytikv.server.toml_file import (
    Options,
    count,
    duration_s,
    fields,
    read_toml,
    size_bytes,
    texts,
    tls_of,
    tls_options,
    warn_of_unused,
)
from pytikv.settings.kinds import fail, text


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StoreServerConfig(StoreOptions):
    """Options of a store in a cluster."""

    pd: tuple[str, ...] = ("127.0.0.1:2379",)
    """PD's addresses."""

    advertise_addr: str | None = None
    """Address for clients and other stores. None: the address on which the store listens."""

    advertise_status_addr: str | None = None
    labels: tuple[tuple[str, str], ...] = ()
    """Location of the store, for PD: pairs such as ("zone", "a")."""

    region_split_size_bytes: int = 96 << 20
    region_split_keys: int = 960_000
    timing: Timing = dataclasses.field(default_factory=Timing)
    log_limits: LogLimits = dataclasses.field(default_factory=LogLimits)
    pd_timeout: float = 30.0
    """Seconds to wait for PD at the start."""

    def check(self) -> None:
        """Raise ConfigError if an option is invalid."""
        StoreOptions.check(self)
        if self.tls is not None and (self.tls.cert is None or self.tls.key is None):
            raise ConfigError("TLS needs a certificate and a key: give both security.cert-path and security.key-path")
        if not self.pd:
            raise ConfigError("pd-endpoints is empty: name PD's address")
        if self.region_split_size_bytes < 1 or self.region_split_keys < 1:
            raise ConfigError("region-split-size and region-split-keys must be positive")
        self.timing.check()
        is_safe = self.tls is not None or self.insecure
        told = {"addr": self.advertise_addr, "status_addr": self.advertise_status_addr}
        for option, advertised in told.items():
            address = getattr(self, option)
            if address is not None:
                advertise = None if advertised else f"advertise-{option.replace('_', '-')}"
                check_exposure(option.replace("_", "-"), address, is_safe=is_safe, advertise=advertise)


def _endpoints(name: str, value: object) -> tuple[str, ...]:
    return tuple(part.strip() for part in texts(name, value) if part.strip())


def _labels(name: str, value: object) -> tuple[tuple[str, str], ...]:
    if isinstance(value, str):
        pairs = [part.partition("=") for part in value.split(",") if part]
        if not all(key and mark and label for key, mark, label in pairs):
            raise fail(name, "labels such as 'zone=a,host=one'", value)
        return tuple((key, label) for key, _, label in pairs)
    if not isinstance(value, dict):
        raise fail(name, "a table of labels", value)
    return tuple((str(key), str(label)) for key, label in value.items())


_positive: Final = functools.partial(count, least=1)


_PLACES: Final[Options] = {
    "pd.endpoints": ("pd", _endpoints),
    "storage.data-dir": ("path", text),
    "server.addr": ("addr", checked_address),
    "server.advertise-addr": ("advertise_addr", checked_address),
    "server.status-addr": ("status_addr", checked_address),
    "server.advertise-status-addr": ("advertise_status_addr", checked_address),
    "server.labels": ("labels", _labels),
    "coprocessor.region-split-size": ("region_split_size_bytes", size_bytes),
    "coprocessor.region-split-keys": ("region_split_keys", _positive),
}
_OF_TIMING: Final[Options] = {
    "raftstore.raft-base-tick-interval": ("tick_s", duration_s),
    "raftstore.raft-election-timeout-ticks": ("election_ticks", _positive),
    "raftstore.raft-heartbeat-ticks": ("heartbeat_ticks", _positive),
}
_OF_LOG: Final[Options] = {
    "raftstore.raft-log-gc-count-limit": ("entries", _positive),
    "raftstore.raft-log-gc-size-limit": ("size_bytes", size_bytes),
}
_OF_FEED: Final[Options] = {
    "cdc.min-ts-interval": ("min_ts_interval_s", duration_s),
    "cdc.sink-memory-quota": ("memory_quota_bytes", size_bytes),
    "cdc.incremental-scan-concurrency-limit": ("scan_limit", _positive),
}
_OF_TLS: Final = tls_options("security.ca-path")
_API: Final = frozenset(("storage.api-version", "storage.enable-ttl"))
_OLD: Final = "raft-store."
OPTIONS: Final = KNOWN | {_OLD + name.partition(".")[2] for name in KNOWN if name.startswith("raftstore.")}
"""The names that a configuration file may contain."""


def gather_store_config(path: str | None, flags: Mapping[str, object], *, insecure: bool = False) -> StoreServerConfig:
    """Return the configuration from a file and from flags, which have the same names. Raises ConfigError, OSError."""
    found = {} if path is None else read_toml(path, OPTIONS)
    values = {name.replace(_OLD, "raftstore.", 1) if name.startswith(_OLD) else name: found[name] for name in found}
    warn_of_unused(path, values, {*_PLACES, *_OF_TIMING, *_OF_LOG, *_OF_FEED, *_OF_TLS, *_API})
    values |= flags
    return StoreServerConfig(
        **{name: value for name, value in fields(values, _PLACES).items() if value != ""},
        timing=Timing(**fields(values, _OF_TIMING)),
        log_limits=LogLimits(**fields(values, _OF_LOG)),
        feed=FeedSettings(**fields(values, _OF_FEED)),
        api_version=_api_version(values),
        tls=tls_of(values, _OF_TLS),
        insecure=insecure,
    )


def _api_version(values: Mapping[str, object]) -> str | None:
    """Return the version for `storage.api-version` (1 or 2) and `storage.enable-ttl`, or None without either option."""
    if not _API & values.keys():
        return None
    number, with_ttl = values.get("storage.api-version", 1), values.get("storage.enable-ttl", False)
    if number not in (1, 2):
        raise fail("storage.api-version", "1 or 2", number)
    if number == 2:
        if with_ttl is False and "storage.enable-ttl" in values:
            raise ConfigError("storage.enable-ttl must be true with storage.api-version = 2, as in TiKV")
        return "2"
    return "1ttl" if with_ttl else "1"
