"""The servers of a local cluster, and the commands and configuration files that start them. Pure.

pytikv's servers accept the flags and TOML keys of real PD and TiKV, so the same code starts both. The real servers also
get settings that suit a laptop. Sources: pd-server's and tikv-server's flags, tiup's playground.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from pytikv.cluster.errors import ClusterError
from pytikv.errors import ConfigError

API_VERSIONS: Final = {"1": (1, False), "1ttl": (1, True), "2": (2, True)}
"""`storage.api-version` and `storage.enable-ttl` for each name."""

_REPLICAS: Final = 3


@dataclasses.dataclass(frozen=True, slots=True)
class Programs:
    """The commands of the servers, and whether they are real PD and TiKV."""

    pd: tuple[str, ...] = ("pytikv", "pd-server")
    store: tuple[str, ...] = ("pytikv", "tikv-server")
    are_real: bool = False


@dataclasses.dataclass(slots=True)
class Member:
    """A server of the cluster. `second` is the peer address of a PD or the status address of a store."""

    name: str
    address: str
    second: str
    state: str = "stopped"
    """running, paused, stopped or killed on request, or exited by itself"""
    pid: int = 0
    inner: str = ""
    """Where the server listens while a proxy has its `address`."""

    @property
    def direct(self) -> str:
        """The address at which no proxy is in the way."""
        return self.inner or self.address

    @property
    def is_pd(self) -> bool:
        """Whether the member is a PD, not a store."""
        return self.name.startswith("pd")

    @property
    def ports(self) -> list[int]:
        """The ports of `address` and `second`."""
        return [int(address.rpartition(":")[2]) for address in (self.address, self.second)]


def find_name(wanted: str, names: Sequence[str], ids: Callable[[], Mapping[str, int]]) -> str:
    """Return the name of the server that a user means. Raises ClusterError.

    `id:4` is the store with id 4 in PD. `4` is `store-4`, or if there is none, the store with id 4. `ids()` returns the
    ids by name, and is only called if they are needed.

    >>> [find_name(text, ["store-1", "store-2"], lambda: {"store-1": 2, "store-2": 5}) for text in ("2", "5", "id:2")]
    ['store-2', 'store-2', 'store-1']
    """
    for name in (wanted, f"store-{wanted}"):
        if name in names:
            return name
    number = wanted.removeprefix("id:")
    known = ids() if number.isdecimal() else {}
    for name, store_id in known.items():
        if str(store_id) == number:
            return name
    shown = (f"{name} (id {known[name]})" if name in known else name for name in names)
    raise ClusterError(f"there is no {wanted!r}; the servers are {', '.join(shown)}")


def merged(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """Return `base` with the values of `over`, table by table.

    >>> merged({"log": {"level": "info", "format": "text"}}, {"log": {"level": "warn"}})
    {'log': {'level': 'warn', 'format': 'text'}}
    """
    result = dict(base)
    for key, value in over.items():
        old = result.get(key)
        both_tables = isinstance(old, Mapping) and isinstance(value, Mapping)
        result[key] = merged(old, value) if both_tables else value  # type: ignore[arg-type]  # both are mappings
    return result


def pd_settings(programs: Programs, stores: int, tls: Mapping[str, str]) -> dict[str, Any]:
    """Return PD's configuration file. `tls`: paths of `cacert`, `cert` and `key`, empty without TLS."""
    settings: dict[str, Any] = {"replication": {"max-replicas": _REPLICAS if stores >= _REPLICAS else 1}}
    if programs.are_real:
        settings["schedule"] = {"patrol-region-interval": "100ms", "low-space-ratio": 1.0}
    if tls:
        settings["security"] = {"cacert-path": tls["ca"], "cert-path": tls["cert"], "key-path": tls["key"]}
    return settings


def store_settings(programs: Programs, api_version: str, tls: Mapping[str, str]) -> dict[str, Any]:
    """Return a store's configuration file. Raises ConfigError for an unknown API version."""
    if api_version not in API_VERSIONS:
        raise ConfigError(f"api_version is {api_version!r}; it must be one of {', '.join(API_VERSIONS)}")
    number, has_ttl = API_VERSIONS[api_version]
    settings: dict[str, Any] = {"storage": {"api-version": number, "enable-ttl": has_ttl}}
    if programs.are_real:
        # By default, TiKV needs 82,920 open files, 45 % of the memory for each store, and 5 GB of free disk space.
        small = {"reserve-space": "0MB", "reserve-raft-space": "0MB", "block-cache": {"capacity": "128MB"}}
        settings["storage"] |= small
        settings["rocksdb"] = settings["raftdb"] = {"max-open-files": 256}
        # Since 8.5.5, TiKV waits up to 20 s at SIGTERM for other stores to take its leaders, which all stop too. Older
        # versions ignore the key.
        settings["server"] = {"graceful-shutdown-timeout": "0s"}
        # A store is Up only after its first report to PD, which by default comes after 10 s.
        settings["raftstore"] = {"pd-store-heartbeat-tick-interval": "2s"}
    if tls:
        settings["security"] = {"ca-path": tls["ca"], "cert-path": tls["cert"], "key-path": tls["key"]}
    return settings


def pd_command(
    programs: Programs, member: Member, pds: Sequence[Member], directory: str, *, is_encrypted: bool
) -> list[str]:
    """Return the command that starts a PD. `directory`: the member's directory with its `config.toml`."""
    scheme = "https" if is_encrypted else "http"
    client, peer = f"{scheme}://{member.address}", f"{scheme}://{member.second}"
    command = [*programs.pd, "--name", member.name, *_files(directory)]
    command += ["--client-urls", f"{scheme}://{member.direct}", "--advertise-client-urls", client, "--peer-urls", peer]
    if programs.are_real:
        together = ",".join(f"{one.name}={scheme}://{one.second}" for one in pds)
        command += ["--advertise-peer-urls", peer, "--initial-cluster", together]
    return command


def store_command(programs: Programs, member: Member, pds: Sequence[Member], directory: str) -> list[str]:
    """Return the command that starts a store. `directory`: the member's directory with its `config.toml`."""
    return [
        *programs.store,
        *("--pd", ",".join(pd.address for pd in pds)),
        *("--addr", member.direct, "--advertise-addr", member.address, "--status-addr", member.second),
        *_files(directory),
    ]


def _files(directory: str) -> list[str]:
    return ["--data-dir", f"{directory}/data", "--config", f"{directory}/config.toml"]
