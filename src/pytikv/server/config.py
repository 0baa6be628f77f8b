"""The options of every server with a store, and those of `pytikv serve`.

Sources of the defaults: the ports of PD and TiKV; TiKV's region sizes (components/raftstore/src/coprocessor config.rs:
256 MiB since TiKV 8.4, 10 000 keys per MiB).
"""

import dataclasses
from typing import Final

from pytikv.errors import ConfigError
from pytikv.rt.tls import TLS
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.ports import check_exposure, checked_address

API_VERSIONS: Final = ("1", "1ttl", "2")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StoreOptions:
    """Options of a server with a store. An address is ``host:port``; port 0 selects a free port."""

    path: str | None = None
    """Data directory, created if necessary. None: in memory."""
    addr: str | None = None
    """The store's address. None: 127.0.0.1:20160, or another free port if that is used."""
    status_addr: str | None = None
    """The address of the store's status endpoints. None: 127.0.0.1:20180, or another free port if that is used."""
    api_version: str | None = None
    """The data's format: "1" plain, "1ttl" raw keys with TTL, "2" with keyspaces. None: that of the existing data. A
    new store gets "1", or "2" if `keyspaces` are given."""
    tls: TLS | None = None
    """Certificate and key of this server, also for connections to other servers. With `ca`, clients need a certificate
    signed by that authority."""
    insecure: bool = False
    """Allow addresses other than loopback without client certificates. Anyone can then read and write everything."""
    sync: bool = True
    """Respond to a write after it is on disk. False: respond earlier, and lose the last writes in a power failure."""
    region_split_size_bytes: int = 256 << 20
    """Larger regions are split."""
    region_split_keys: int = 2_560_000
    """Regions with more keys are split."""
    feed: FeedSettings = dataclasses.field(default_factory=FeedSettings)
    """The pace and the limits of the change feed."""
    stop_timeout: float = 5.0
    """How many seconds running requests get to finish when the server stops."""

    def check(self) -> None:
        """Raise ConfigError for invalid options."""
        if self.api_version not in (None, *API_VERSIONS):
            raise ConfigError(f"api_version must be one of {', '.join(API_VERSIONS)}, not {self.api_version!r}")
        self.feed.check()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ServeConfig(StoreOptions):
    """Options of a server with PD and a store."""

    pd_addr: str | None = None
    """PD's address for gRPC and HTTP. None: 127.0.0.1:2379, or another free port if that is used."""
    advertise_host: str | None = None
    """The host name or address that clients get. None: the address that the server listens on."""
    keyspaces: tuple[str, ...] = ()
    """Keyspaces to create at the start if they do not exist. DEFAULT always exists."""

    def check(self) -> None:
        """Raise ConfigError for invalid options. The error names the option and the remedy."""
        StoreOptions.check(self)
        if self.tls is not None and (self.tls.cert is None or self.tls.key is None):
            raise ConfigError("TLS needs both a certificate and a key: set --cert and --key")
        if self.region_split_size_bytes < 1 or self.region_split_keys < 1:
            raise ConfigError("region_split_size_bytes and region_split_keys must be positive")
        advertise = "advertise-host" if self.advertise_host is None else None
        for option, address in (("addr", self.addr), ("pd-addr", self.pd_addr), ("status-addr", self.status_addr)):
            if address is not None:
                check_exposure(
                    option, checked_address(option, address), tls=self.tls, insecure=self.insecure, advertise=advertise
                )
