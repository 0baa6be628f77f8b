"""The configuration of `pytikv pd-server`: flags, and a TOML file with the option names of a real PD. Flags win.

Options of a real PD that have no effect here are accepted and logged, so that its configuration files work.
Sources: PD server/config/config.go, cmd/pd-server.
"""

import contextlib
import dataclasses
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from pytikv.codec.address import split_address
from pytikv.errors import ConfigError
from pytikv.rt.tls import TLS
from pytikv.server.pd.config_defaults import DEFAULTS
from pytikv.server.pd.scheduling.cluster_view import DEFAULT_SCHEDULE, Schedule
from pytikv.server.pd.server import PdConfig
from pytikv.server.ports import check_exposure
from pytikv.server.toml_file import (
    Options,
    count,
    duration_s,
    fields,
    flat,
    read_toml,
    texts,
    tls_of,
    tls_options,
    warn_of_unused,
)
from pytikv.settings.kinds import fail, text


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class PdProcessConfig(PdConfig):
    """Options of a PD in its own process. URLs are ``http://HOST:PORT``; port 0 selects a free port.

    `peer_urls` are only displayed. This PD has no peers and listens only on `client_urls`.
    """

    advertise_client_urls: tuple[str, ...] = ()
    """The URLs that clients and stores get. Empty: `client_urls`."""

    schedule: Schedule = DEFAULT_SCHEDULE
    tls: TLS | None = None
    insecure: bool = False
    """Allow addresses other than loopback without client certificates. Anyone can then change the cluster."""

    @property
    def directory(self) -> str:
        """The data directory. Without `data_dir`, it is `default.NAME` in the working directory, as for a real PD."""
        return self.data_dir or f"default.{self.name}"

    def check(self) -> None:
        """Raise ConfigError for invalid options. The error names the option and the remedy."""
        if self.tls is not None and (self.tls.cert is None or self.tls.key is None):
            raise ConfigError("TLS needs both a certificate and a key: set --cert and --key")
        if not self.client_urls:
            raise ConfigError("client-urls is empty")
        advertise = None if self.advertise_client_urls else "advertise-client-urls"
        for url in self.client_urls:
            address = url_address("client-urls", url, tls=self.tls is not None)
            check_exposure("client-urls", address, tls=self.tls, insecure=self.insecure, advertise=advertise)
        for url in self.advertise_client_urls:
            url_address("advertise-client-urls", url, tls=self.tls is not None)


def url_address(name: str, url: str, *, tls: bool) -> str:
    """Return the ``host:port`` of a URL. Raises ConfigError if it is malformed or has the wrong scheme."""
    scheme = "https" if tls else "http"
    parts = urlsplit(url)
    if parts.scheme == scheme and parts.path in ("", "/"):
        with contextlib.suppress(ValueError):
            split_address(parts.netloc)
            return parts.netloc
    raise fail(name, f"a list of {scheme}://HOST:PORT", url)


def _urls(name: str, value: object) -> tuple[str, ...]:
    if not isinstance(value, str):
        raise fail(name, "a string of comma-separated URLs", value)
    return tuple(url.strip() for url in value.split(",") if url.strip())


def _replicas(name: str, value: object) -> int:
    replicas = count(name, value)
    if not 1 <= replicas <= 100:
        raise fail(name, "a number from 1 to 100", value)
    return replicas


_PROCESS_OPTIONS: Final[Options] = {
    "name": ("name", text),
    "data-dir": ("data_dir", text),
    "client-urls": ("client_urls", _urls),
    "advertise-client-urls": ("advertise_client_urls", _urls),
    "peer-urls": ("peer_urls", _urls),
    "keyspace.pre-alloc": ("keyspaces", texts),
}
_SCHEDULE_OPTIONS: Final[Options] = {
    "replication.max-replicas": ("max_replicas", _replicas),
    "replication.location-labels": ("location_labels", texts),
    "schedule.max-store-down-time": ("max_store_down_s", duration_s),
    "schedule.leader-schedule-limit": ("leader_limit", count),
    "schedule.region-schedule-limit": ("region_limit", count),
    "schedule.replica-schedule-limit": ("replica_limit", count),
}
_TLS_OPTIONS: Final = tls_options("security.cacert-path")
_WHOLE: Final = ("schedule.default-store-limit", "schedule.store-limit", "label-property", "labels")
OPTIONS: Final = dict(flat(DEFAULTS, _WHOLE))
"""All options by their complete names, with their defaults."""
KNOWN: Final = frozenset((*OPTIONS, "pd-server.trace-region-flow"))
"""The dotted names in configuration files."""


def gather_config(path: str | None, flags: Mapping[str, object], *, insecure: bool = False) -> PdProcessConfig:
    """Combine a configuration file and flags, which have the same names. Raises ConfigError, OSError."""
    values = {} if path is None else read_toml(path, KNOWN)
    warn_of_unused(path, values, {*_PROCESS_OPTIONS, *_SCHEDULE_OPTIONS, *_TLS_OPTIONS})
    values |= flags
    return PdProcessConfig(
        **fields(values, _PROCESS_OPTIONS),
        schedule=Schedule(**schedule_fields(values)),
        tls=tls_of(values, _TLS_OPTIONS),
        insecure=insecure,
    )


def schedule_fields(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `Schedule` that these options set. Raises ConfigError."""
    return fields(values, _SCHEDULE_OPTIONS)
