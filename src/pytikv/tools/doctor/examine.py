"""Run the examination: connect, then run one check after the other.

The checks do not run in parallel, because they would disturb each other's measurements. Each has at most `_SHARE_S`
seconds, or more with a longer time limit. If a check times out or fails, only its own result says so (`could_not`).
Connections are checked first, then what PD knows, then the data, which costs most.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from pytikv.client.kubernetes import plain_target
from pytikv.errors import TikvError
from pytikv.observe.redaction import quoting, redacted_error
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import load_client_tls
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.tools.doctor import cluster_rules, data, gather, maintenance_rules, operations, tables
from pytikv.tools.doctor.findings import CheckResult, Finding, Report
from pytikv.tools.doctor.scope import Scope
from pytikv.tools.doctor.site import CannotCheck, Site, open_site
from pytikv.wire.errors import RpcError

DEFAULT_TIMEOUT_S: Final = 30.0
_SHARE_S: Final = 6.0
_CONNECT_SHARE: Final = 0.3


class Check(NamedTuple):
    """A check, with the functions that collect and evaluate its evidence."""

    name: str
    title: str
    gather: Callable[[Site, float], Coroutine[Any, Any, Any]]
    evaluate: Callable[[Any], list[Finding]]
    is_maintenance: bool = False
    """True for the checks of maintenance tasks, which `maintain` repeats. Their findings can have a `Kind`."""


CHECKS: Final[tuple[Check, ...]] = (
    Check("endpoints", "Endpoints", gather.endpoints, cluster_rules.endpoints),
    Check("tls", "TLS", gather.certificates, cluster_rules.certificates),
    Check("versions", "Versions", gather.versions, cluster_rules.versions),
    Check("clock", "Clock compared with PD", gather.clocks, cluster_rules.clocks),
    Check("latency", "Latency by store", gather.latencies, cluster_rules.latencies),
    Check("stores", "Stores", gather.stores, cluster_rules.stores, is_maintenance=True),
    Check("balance", "Leaders and regions", gather.balance, cluster_rules.balance),
    Check("hotspots", "Hot regions", gather.hotspots, cluster_rules.hotspots),
    Check("process", "This process", gather.process, cluster_rules.process),
    Check("locks", "Locks", data.locks, cluster_rules.locks),
    Check("values", "Sizes of values", data.values, cluster_rules.values),
    Check("gc", "Garbage collection", operations.collection, maintenance_rules.collection, is_maintenance=True),
    Check("groups", "Resource groups", gather.groups, cluster_rules.groups),
    Check("tables", "Tables", tables.tables, maintenance_rules.tables, is_maintenance=True),
    Check("jobs", "Jobs", operations.jobs, maintenance_rules.jobs, is_maintenance=True),
    Check("restores", "Restores and copies", operations.restores, maintenance_rules.restores, is_maintenance=True),
    Check("followers", "Followers", operations.followers, maintenance_rules.followers, is_maintenance=True),
    Check("backups", "Backups", operations.backups, maintenance_rules.backups, is_maintenance=True),
)


async def examine(
    rt: Runtime,
    target: Target,
    config: ClientConfig,
    *,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    scope: Scope | None = None,
    on_check: Callable[[str], None] = lambda title: None,
) -> Report:
    """Run all checks within `timeout_s`. `on_check` is called with the title of each check when it begins.

    Problems of the cluster are reported, not raised. Raises ConfigError if the TLS files cannot be used, and the errors
    of Kubernetes for `k8s://`.
    """
    if config.tls is not None:
        load_client_tls(config.tls, server_name=config.tls_server_name)
    end = rt.now() + timeout_s
    on_check("Connecting")
    connect_s = max(0.1, min(config.timeout, _CONNECT_SHARE * timeout_s))
    share_s = _SHARE_S * max(1.0, timeout_s / DEFAULT_TIMEOUT_S)
    results = []
    async with plain_target(rt, target, config.replace(timeout=connect_s)) as plain:
        site = await open_site(*plain, scope)
        try:
            for check in CHECKS:
                on_check(check.title)
                results.append(await run_check(check, site, min(end, site.rt.now() + share_s)))
        finally:
            await site.close()
    return Report(str(target), tuple(results))


async def run_check(check: Check, site: Site, deadline: float) -> CheckResult:
    """Collect and evaluate the evidence of one check. Problems of the cluster are reported, not raised."""
    rt, began = site.rt, site.rt.now()
    findings: list[Finding] = []
    could_not = ""
    if began >= deadline:
        return CheckResult(check.name, check.title, could_not="there was no time left")
    try:
        findings = check.evaluate(await rt.with_deadline(check.gather(site, deadline), deadline))
    except CannotCheck as error:
        could_not = str(error)
    except TimeoutError as error:
        could_not = str(error) or f"it took longer than {deadline - began:.1f} s"
    except (TikvError, RpcError, OSError, ValueError) as error:
        could_not = quoting(" ".join(str(error).split()) or type(error).__name__, redacted_error(error))
    return CheckResult(check.name, check.title, tuple(findings), could_not, rt.now() - began)
