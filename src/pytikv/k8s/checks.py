"""The rules of TiDB Operator that are not part of the schemas, for a TidbCluster (v1), a PDGroup and a TiKVGroup (v2).

The API server accepts objects that break these rules. The operator then only logs an error and does nothing.
`check_object` therefore reports the errors before anything is sent. Source of the rules: tidb-operator
pkg/apis/pingcap/v1alpha1/validation (v1) and pkg/configs (v2).
"""

import ipaddress
import json
import re
from collections.abc import Collection, Iterator, Mapping
from decimal import Decimal
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.k8s.configs import read_config, setting
from pytikv.k8s.resource import Resource
from pytikv.k8s.v1 import TidbCluster
from pytikv.k8s.v2 import PDGroup, TiKVGroup

Fault = tuple[str, str]
"""The path of a field, and what is wrong with it."""

_NAME: Final = re.compile(r"[a-z]([-a-z0-9]*[a-z0-9])?\Z")
_QUANTITY: Final = re.compile(r"\+?(\d+(?:\.\d*)?|\.\d+)([KMGTPE]i|[numkMGTPE]|[eE][+-]?\d{1,3})?\Z", re.ASCII)
_UNITS: Final = {
    **{unit: Decimal(1000) ** power for power, unit in enumerate(["n", "u", "m", "", *"kMGTPE"], -3)},
    **{f"{unit}i": Decimal(1024) ** power for power, unit in enumerate("KMGTPE", 1)},
}
_SUBDOMAIN: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*\Z")
_KEY: Final = re.compile(r"(?!\.\.|\.\Z)[-._a-zA-Z0-9]{1,253}\Z")
_DURATION: Final = re.compile(r"(?=.*[1-9])\+?((\d+(\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h))+\Z")
_VARIABLE: Final = re.compile(r"[-._a-zA-Z][-._a-zA-Z0-9]*\Z")
# The operator has no rules for TiProxy.
_COMPONENTS: Final = ("pd", "tikv", "tidb", "tiflash", "ticdc", "pump", "discovery")
_FLAGS: Final = ("WaitForDnsNameIpMatch", "PreferPDAddressesOverDiscovery", "BashShebang", "NoWaitDNS")
_LOG_VOLUMES: Final = (
    ("tikv", "separateRaftLog", "raftLogVolumeName"),
    ("tikv", "separateRocksDBLog", "rocksDBLogVolumeName"),
    ("tidb", "separateSlowLog", "slowLogVolumeName"),
)
_SLOTS: Final = re.compile(r"(pd|tikv|tidb|tiflash|tiproxy|ticdc)\.tidb\.pingcap\.com/delete-slots\Z")
_MANAGED: Final = {
    "PDGroup": (
        *("name", "data-dir", "client-urls", "peer-urls", "advertise-client-urls", "advertise-peer-urls"),
        *("initial-cluster", "initial-cluster-state", "initial-cluster-token", "join"),
        *("security.cacert-path", "security.cert-path", "security.key-path"),
    ),
    "TiKVGroup": (
        *("server.addr", "server.advertise-addr", "server.status-addr", "server.advertise-status-addr"),
        *("storage.data-dir", "pd.endpoints", "security.ca-path", "security.cert-path", "security.key-path"),
    ),
}
"""The settings that operator v2 writes itself. The operator starts no pod whose configuration contains one of them."""


def check_name(name: str, what: str, limit: int = 63) -> None:
    """Raise InvalidArgument unless `name` is valid for a Kubernetes service."""
    if not _NAME.match(name) or len(name) > limit:
        raise InvalidArgument(
            f"{what} {name!r} must be lower-case letters, digits and '-', begin with a letter, not end in '-', "
            f"and have at most {limit} characters"
        )


def check_quantity(quantity: str, what: str) -> Decimal:
    """Return the value of a Kubernetes quantity. Raises InvalidArgument."""
    found = _QUANTITY.match(quantity) if isinstance(quantity, str) else None
    if found is None:
        raise InvalidArgument(f"{what} {quantity!r} is not a quantity: write it as '100Gi' or '500M'")
    number, unit = found.groups("")
    return Decimal(number) * _UNITS[unit] if unit in _UNITS else Decimal(number + unit)


def has_rules(kind: type[Resource]) -> bool:
    """Return whether `check_object` knows the rules for this kind."""
    return issubclass(kind, TidbCluster | PDGroup | TiKVGroup)


def faults_of(raw: Mapping[str, Any], kind: str) -> list[Fault]:
    """Return everything that the operator would refuse in an object."""
    try:
        return list(_group_faults(raw, kind) if kind in _MANAGED else _cluster_faults(raw))
    except AttributeError, TypeError:
        # A field has the wrong type. The API server refuses that, and names the field.
        return []


def check_object(raw: Mapping[str, Any], kind: str = "TidbCluster", known: Collection[Fault] = ()) -> None:
    """Raise InvalidArgument with all faults of an object, except those that are `known`."""
    found = [f"{path} {what}" for path, what in faults_of(raw, kind) if (path, what) not in known]
    if found:
        name = setting(raw, "metadata.name")
        raise InvalidArgument(f"TiDB Operator would refuse {kind} {name!r}: {'; '.join(found)}")


def _group_faults(raw: Mapping[str, Any], kind: str) -> Iterator[Fault]:
    path = "spec.template.spec.config"
    config = read_config(setting(raw, path), path)
    for name in _MANAGED[kind]:
        if setting(config, name):
            yield path, f"must not set {name}, which the operator sets itself"


def _cluster_faults(raw: Mapping[str, Any]) -> Iterator[Fault]:
    spec = raw.get("spec") or {}
    for key, value in (setting(raw, "metadata.annotations") or {}).items():
        if _SLOTS.match(key) and not _is_integer_list(value):
            yield f"metadata.annotations[{key}]", "must be a JSON list of integers"
    for address in spec.get("pdAddresses") or ():
        if not address.startswith(("http://", "https://")):
            yield "spec.pdAddresses", f"must contain URLs such as http://HOST:PORT, not {address!r}"
    for flag in spec.get("startScriptV2FeatureFlags") or ():
        if flag not in _FLAGS:
            yield "spec.startScriptV2FeatureFlags", f"may contain {', '.join(_FLAGS)}, not {flag!r}"
    for name in _COMPONENTS:
        component = spec.get(name)
        if component:
            for path, what in _component_faults(name, component):
                yield f"spec.{name}.{path}", what


def _is_integer_list(text: str) -> bool:
    try:
        found = json.loads(text)
    except ValueError:
        return False
    return isinstance(found, list) and all(type(one) is int for one in found)


def _component_faults(name: str, component: Mapping[str, Any]) -> Iterator[Fault]:
    if name in ("pd", "tikv", "pump") and not setting(component, "requests.storage"):
        yield "requests.storage", "is missing"
    yield from _volumes(component)
    yield from _environment(component)
    if name == "tikv":
        yield from _tikv(component)
    claims = component.get("storageClaims") or ()
    if name == "tiflash" and not (claims and all(setting(one, "resources.requests.storage") for one in claims)):
        yield "storageClaims", "must have at least one claim, each with resources.requests.storage"
    for key in ("scaleInParallelism", "scaleOutParallelism"):
        count = setting(component, f"scalePolicy.{key}")
        if name in ("tikv", "tidb", "tiflash") and isinstance(count, int) and count < 1:
            yield f"scalePolicy.{key}", "must be at least 1"
    for index, container in enumerate(component.get("additionalContainers") or ()):
        if not container.get("image"):
            yield f"additionalContainers[{index}].image", "is missing"
    yield from _service(component)
    yield from _log_volumes(name, component)


def _volumes(component: Mapping[str, Any]) -> Iterator[Fault]:
    for index, volume in enumerate(component.get("storageVolumes") or ()):
        if not volume.get("name"):
            yield f"storageVolumes[{index}].name", "is missing"
        if not _QUANTITY.match(str(volume.get("storageSize", ""))):
            yield f"storageVolumes[{index}].storageSize", "must be a quantity such as '100Gi'"


def _environment(component: Mapping[str, Any]) -> Iterator[Fault]:
    for index, variable in enumerate(component.get("env") or ()):
        if not _VARIABLE.match(variable.get("name", "")):
            yield f"env[{index}].name", "must be the name of a variable"
        source = variable.get("valueFrom")
        if source is None:
            continue
        kinds = [kind for kind in ("configMapKeyRef", "secretKeyRef") if kind in source]
        if len(kinds) != 1 or len(source) != 1:
            yield f"env[{index}].valueFrom", "must be one of configMapKeyRef and secretKeyRef"
        for kind in kinds:
            reference = source[kind] or {}
            if not _SUBDOMAIN.match(reference.get("name") or "") or not _KEY.match(reference.get("key") or ""):
                yield f"env[{index}].valueFrom.{kind}", "must have a valid name and key"
        if variable.get("value"):
            yield f"env[{index}]", "must not have both value and valueFrom"


def _tikv(component: Mapping[str, Any]) -> Iterator[Fault]:
    timeout = component.get("evictLeaderTimeout")
    if timeout is not None and not _DURATION.match(timeout):
        yield "evictLeaderTimeout", "must be a duration such as '10m'"
    folder = component.get("dataSubDir") or ""
    if folder.startswith("/") or ".." in folder.split("/"):
        yield "dataSubDir", "must be a relative path without '..'"


def _service(component: Mapping[str, Any]) -> Iterator[Fault]:
    for source in setting(component, "service.loadBalancerSourceRanges") or ():
        try:
            is_network = "/" in source and bool(ipaddress.ip_network(source, strict=False))
        except ValueError:
            is_network = False
        if not is_network:
            yield "service.loadBalancerSourceRanges", f"must contain networks such as 10.0.0.0/24, not {source!r}"


def _log_volumes(name: str, component: Mapping[str, Any]) -> Iterator[Fault]:
    mounted = {mount.get("name") for mount in component.get("additionalVolumeMounts") or ()}
    volumes = {volume.get("name") for volume in component.get("storageVolumes") or ()}
    volumes |= mounted & {volume.get("name") for volume in component.get("additionalVolumes") or ()}
    for owner, switch, key in _LOG_VOLUMES:
        volume = component.get(key)
        if name == owner and component.get(switch) and volume and volume not in volumes:
            yield key, f"names volume {volume!r}, which the component does not have"
