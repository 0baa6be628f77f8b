"""Evaluate the evidence about the cluster and this process, and return findings. No I/O.

Every finding includes the figures on which it is based, so that readers can verify it.
"""

import re
import statistics
from collections import Counter
from collections.abc import Sequence
from typing import Final

from pytikv.settings.units import size_text
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.figures import (
    DAY_S,
    SHOWN,
    duration,
    median,
    milliseconds,
    percentile,
    plural,
    some_ids,
)
from pytikv.tools.doctor.findings import Finding, Kind, Severity

OK, INFO, WARNING, CRITICAL = Severity.OK, Severity.INFO, Severity.WARNING, Severity.CRITICAL

_BUSY: Final = 0.25  # share of one CPU


def endpoints(found: ev.Endpoints) -> list[Finding]:
    """Report PD members and stores that do not respond, and a PD without a leader."""
    pds = [one for one in found.endpoints if one.role == "pd"]
    stores = [one for one in found.endpoints if one.role == "store"]
    dead_pds = [one for one in pds if one.error]
    dead_stores = [one for one in stores if one.error and not one.reached_by]
    findings: list[Finding] = []
    if pds and len(dead_pds) == len(pds):
        advice = "check the addresses in the URL, firewalls and TLS; `pytikv serve` starts a local server"
        findings.append(Finding(CRITICAL, "no PD answers", _errors(dead_pds), advice))
    elif dead_pds:
        title = f"{len(dead_pds)} of {len(pds)} PD endpoints do not answer"
        findings.append(Finding(WARNING, title, _errors(dead_pds), _advice_for(dead_pds, pds)))
    if pds and len(dead_pds) < len(pds) and not any(one.is_leader for one in pds):
        advice = "PD elects a leader within seconds if a majority of its members is up: see PD's logs"
        findings.append(Finding(CRITICAL, "PD has no leader", (), advice))
    if found.connect_error and len(dead_pds) < len(pds):
        advice = "PD answers, so check the options of the URL first"
        findings.append(Finding(CRITICAL, "a client cannot connect", (found.connect_error,), advice))
    if dead_stores:
        title = f"{len(dead_stores)} of {len(stores)} stores do not answer"
        advice = "check that the process is running and reachable from here; `pytikv stores` lists all stores"
        findings.append(Finding(CRITICAL, title, _errors(dead_stores), advice))
    findings += [_cut_off(one) for one in stores if one.reached_by]
    if not findings:
        slowest = max(found.endpoints, key=lambda one: one.took_s, default=None)
        shown = (f"slowest: {slowest.role} {slowest.address}, {milliseconds(slowest.took_s)}",) if slowest else ()
        findings.append(Finding(OK, f"{len(pds)} PD and {plural(len(stores), 'store')} answer", shown))
    return findings


def _advice_for(dead_pds: Sequence[ev.Endpoint], pds: Sequence[ev.Endpoint]) -> str:
    named = {one.leader for one in pds}
    for one in dead_pds:
        if one.address in named:
            return (
                f"the other members name {one.address} as their leader. Unless it has just failed, check routes and"
                " firewalls between here and there; meanwhile, clients can use forwarding=True"
            )
    return "start them, or remove them from the URL"


def _cut_off(store: ev.Endpoint) -> Finding:
    title = f"the cluster can reach store {store.address}, but this machine cannot"
    shown = (*_errors([store]), f"it responded to a request that store {store.reached_by} forwarded")
    advice = "check routes and firewalls between here and that store; meanwhile, clients can use forwarding=True"
    return Finding(CRITICAL, title, shown, advice)


def _errors(found: Sequence[ev.Endpoint]) -> tuple[str, ...]:
    return tuple(f"{one.role} {one.address}: {one.error.removeprefix(f'{one.address}: ')}" for one in found)


def certificates(found: ev.Certificates) -> list[Finding]:
    """Report unencrypted connections, and certificates that are rejected or expire soon."""
    if not found.uses_tls:
        if found.plaintext_hosts:
            hosts = ", ".join(found.plaintext_hosts[:SHOWN])
            advice = "others on the network can read and change the data: use TLS (?ca=...&cert=...&key=...)"
            return [Finding(WARNING, "the connection is not encrypted", (f"unencrypted: {hosts}",), advice)]
        return [Finding(OK, "no TLS, and nothing leaves this machine")]
    findings = _own_certificate(found)
    for one in found.certificates:
        left_s = one.expires_at - found.now
        shown = (f"{one.address}: {', '.join(one.names) or 'no name'}, {duration(max(0.0, left_s))} left",)
        if one.error:
            advice = "renew the certificate or add the name that clients use; or set tls_server_name"
            findings.append(Finding(CRITICAL, f"the certificate of {one.address} is refused", (one.error,), advice))
        elif left_s < 3 * DAY_S:
            findings.append(Finding(CRITICAL, f"the certificate of {one.address} is about to expire", shown, _RENEW))
        elif left_s < 21 * DAY_S:
            findings.append(Finding(WARNING, f"the certificate of {one.address} expires soon", shown, _RENEW))
    if not findings:
        left = min((one.expires_at - found.now for one in found.certificates), default=0.0)
        return [Finding(OK, f"{plural(len(found.certificates), 'certificate')}, good for {duration(left)} at least")]
    return findings


def _own_certificate(found: ev.Certificates) -> list[Finding]:
    if found.own_expires_at is None:
        return []
    left_s = found.own_expires_at - found.now
    if left_s <= 0:
        return [Finding(CRITICAL, "the certificate of this client has expired", (f"{duration(-left_s)} ago",), _RENEW)]
    # This is never critical, because a certificate that lasts for hours may be renewed in time.
    if left_s < 21 * DAY_S:
        return [Finding(WARNING, "the certificate of this client expires soon", (f"{duration(left_s)} left",), _RENEW)]
    return []


_RENEW: Final = "renew it; pytikv clients and servers load the new files without a restart"


def versions(found: ev.Versions) -> list[Finding]:
    """Report stores with mixed, untested or unsafe versions, and a PD with another major version."""
    by_version = Counter(found.stores.values())
    shown = (
        f"client: pytikv {found.client}, API v{found.api_version}"
        + (" (assumed, because no store responds)" if found.is_assumed else "")
        + (f", keyspace {found.keyspace}" if found.keyspace else ""),
        f"PD: {found.pd or 'unknown'}",
        "stores: " + (", ".join(f"{number} x {version or 'unknown'}" for version, number in by_version.items())),
    )
    findings = []
    if len(by_version) > 1:
        odd = tuple(f"{address}: {version}" for address, version in sorted(found.stores.items()))
        advice = "normal during a rolling upgrade; otherwise upgrade the other stores"
        findings.append(Finding(WARNING, "stores run different versions", odd[:SHOWN], advice))
    if found.untested:
        advice = "upgrade them; pytikv connects, but its tests have never run on such a version"
        findings.append(Finding(WARNING, "stores are older than the tested versions", found.untested[:SHOWN], advice))
    majors = [_major(version) for version in by_version]
    pd_major = _major(found.pd)
    if pd_major is not None and any(major is not None and major != pd_major for major in majors):
        findings.append(Finding(INFO, "PD and stores have different major versions", shown))
    if found.unwatchable:
        advice = "upgrade them before you use a watch; pytikv refuses to watch until then"
        findings.append(Finding(INFO, "a watch can crash some stores", found.unwatchable[:SHOWN], advice))
    return findings or [Finding(OK, "versions agree", shown)]


def _major(version: str) -> int | None:
    match = re.match(r"v?(\d+)\.", version)
    return int(match[1]) if match and "pytikv" not in version else None


def clocks(found: Sequence[ev.ClockSample]) -> list[Finding]:
    """Compare this machine's clock with PD's, using the sample with the shortest round trip."""
    best = min(found, key=lambda one: one.after_ms - one.before_ms)
    round_trip_ms = best.after_ms - best.before_ms
    # PD's time was read at some point of the round trip, and advances in steps of up to 50 ms.
    offset_ms = best.oracle_ms - (best.before_ms + best.after_ms) / 2
    error_ms = round_trip_ms / 2 + 50
    if offset_ms > error_ms:
        error_ms += best.lead_ms
    shown = (
        f"this machine is {abs(offset_ms):,.0f} ms {'behind' if offset_ms > 0 else 'ahead of'} PD,"
        f" plus or minus {error_ms:,.0f} ms ({len(found)} samples, best round trip {round_trip_ms:,.1f} ms)",
    )
    advice = (
        "use NTP or chrony here and on PD's machine. Transactions are not affected, since they use PD's time, but ages"
        " of locks and the logs of different machines are hard to compare"
    )
    if abs(offset_ms) - error_ms > 10_000:
        return [Finding(CRITICAL, "the clock is far off PD's clock", shown, advice)]
    if abs(offset_ms) - error_ms > 500:
        return [Finding(WARNING, "the clock differs from PD's clock", shown, advice)]
    return [Finding(OK, "the clock agrees with PD's clock", shown)]


def latencies(found: Sequence[ev.StoreLatency]) -> list[Finding]:
    """Compare the latencies of the stores, and show where the time is spent."""
    answered = [one for one in found if one.totals_s]
    findings = [
        Finding(CRITICAL, f"store {one.address} did not answer probes", (one.error,), "see the check of endpoints")
        for one in found
        if not one.totals_s
    ]
    middles = {one.address: statistics.median(one.totals_s) for one in answered}
    for one in answered:
        middle, others = middles[one.address], [m for address, m in middles.items() if address != one.address]
        usual = statistics.median(others) if others else middle
        queued, server = median(one.queued_s), median(one.server_s)
        line = (_latency_line(one),)
        if middle > 0.005 and middle > 3 * usual:
            title = f"store {one.address} is slow: {milliseconds(middle)}, the others take {milliseconds(usual)}"
            findings.append(Finding(WARNING, title, line, _slow_advice(middle, server, queued)))
        elif middle > 0.1:
            title = f"store {one.address} takes {milliseconds(middle)} for a read of one key"
            findings.append(Finding(WARNING, title, line, _slow_advice(middle, server, queued)))
        elif queued > 0.005 and queued > middle / 2:
            title = f"requests wait in the queues of store {one.address}"
            findings.append(Finding(WARNING, title, line, _QUEUE))
    if not findings:
        title = "stores are equally fast" if len(answered) > 1 else "the store answers"
        findings.append(Finding(OK, title, tuple(_latency_line(one) for one in answered)[:SHOWN]))
    return findings


_QUEUE: Final = "its read pool is busy: distribute the load over more stores, or give it more CPU (readpool.unified)"


def _slow_advice(total_s: float, server_s: float, queued_s: float) -> str:
    if not server_s:
        return "the store does not report where the time is spent: compare with a ping, and check its disk"
    if queued_s > total_s / 2:
        return _QUEUE
    if server_s > total_s / 2:
        return "most of it is spent in the store: check its disk and CPU"
    return "most of it is spent on the network or waiting for CPU: measure the network latency"


def _latency_line(one: ev.StoreLatency) -> str:
    total, server, queued = statistics.median(one.totals_s), median(one.server_s), median(one.queued_s)
    parts = f"{one.address}: {one.what} P50 {milliseconds(total)}, P99 {milliseconds(percentile(one.totals_s, 99))}"
    if not server:
        return f"{parts} ({len(one.totals_s)} probes; the store does not split its time)"
    network, work = max(0.0, total - server), max(0.0, server - queued)
    shares = f"network {milliseconds(network)} + queue {milliseconds(queued)} + server {milliseconds(work)}"
    return f"{parts} = {shares} ({len(one.totals_s)} probes)"


def stores(found: Sequence[ev.StoreState]) -> list[Finding]:
    """Check states, heartbeats, free disk space and PD's slow score."""
    findings: list[Finding] = []
    for one in found:
        name = f"store {one.store_id} at {one.address}"
        silence = (f"last heartbeat {duration(one.silent_s)} ago",) if one.silent_s >= 0 else ()
        if one.responds:
            advice = "this is normal for 10 s after PD has started; if it lasts, check the network between them"
            findings.append(Finding(WARNING, f"{name} responds, but PD gets no heartbeats from it", silence, advice))
        elif one.state in ("Down", "Disconnected", "Unhealthy"):
            advice = "restart it; PD creates new replicas elsewhere after max-store-down-time (30 min)"
            findings.append(Finding(CRITICAL, f"{name} is {one.state}", silence, advice))
        elif one.state not in ("Up", "Serving", "Preparing"):
            findings.append(Finding(WARNING, f"{name} is {one.state}", silence, _LEAVING))
        elif one.silent_s > 60:
            findings.append(Finding(WARNING, f"{name} is silent", silence, "it should send a heartbeat every 10 s"))
        findings += _disk_space(one, name)
        if one.slow_score > 80:
            score = (f"PD's slow score: {one.slow_score:.0f} of 100",)
            findings.append(Finding(WARNING, f"{name} is slow according to PD", score, "check the latency of its disk"))
    return findings or [Finding(OK, f"{plural(len(found), 'store')}, all up")]


def _disk_space(store: ev.StoreState, name: str) -> list[Finding]:
    """Report a disk before TiKV refuses transactions. Source: calculate_reserved_space in TiKV's components/server."""
    configured = _DEFAULT_RESERVE_BYTES if store.reserve_space is None else store.reserve_space
    reserve = max(configured, store.capacity * 0.05) if configured else 0
    if not store.capacity or store.available >= max(store.capacity * 0.2, reserve * 2):
        return []
    shown = [f"{size_text(store.available)} of {size_text(store.capacity)} free"]
    if reserve:
        shown.append(f"TiKV refuses transactions below {size_text(reserve)}")
    if store.reserve_space is None:
        shown.append("this assumes the default of storage.reserve-space, because the status port does not respond")
    severity = CRITICAL if store.available < max(store.capacity * 0.05, reserve * 1.5) else WARNING
    title = f"{name} is running out of disk space"
    return [Finding(severity, title, tuple(shown), _DISK, Kind.DISK_FILLING, store.address)]


_DEFAULT_RESERVE_BYTES: Final = 5 << 30  # TiKV's storage.reserve-space
_LEAVING: Final = "its data is being moved away; if that is not intended, cancel it in PD"
_DISK: Final = (
    "add stores, or delete data and run `pytikv gc`; `pytikv table ls --sizes` shows the large tables."
    " TiKV refuses writes when its disk is almost full, but `pytikv table truncate`, `drop` and `sweep` still work."
    " For other deletes, add disk_full=almost_full to the URL"
)


def balance(found: ev.Balance) -> list[Finding]:
    """Report regions without a leader or with replicas down, and stores with far more than their share."""
    findings: list[Finding] = []
    if found.without_leader:
        which = (f"regions {some_ids(found.without_leader)}",)
        title = f"{plural(len(found.without_leader), 'region')} without a leader"
        advice = "they cannot be read or written until a majority of their stores is up: see the check of stores"
        findings.append(Finding(CRITICAL, title, which, advice))
    if found.untried:
        title = f"PD knows no leader of {plural(len(found.untried), 'region')}, and there was no time to try them"
        advice = "after a restart, PD learns the leaders of idle regions within a minute: check again then"
        findings.append(Finding(WARNING, title, (f"regions {some_ids(found.untried)}",), advice))
    if found.with_down_peers:
        which = (f"regions {some_ids(found.with_down_peers)}",)
        title = f"{plural(len(found.with_down_peers), 'region')} with replicas that are down"
        findings.append(Finding(WARNING, title, which))
    # Leaders that were not counted would look like an imbalance.
    for what, counts in (("leaders", {} if found.untried else found.leaders), ("regions", found.peers)):
        total = sum(counts.values())
        if len(counts) < 2 or total < 10 * len(counts):
            continue
        most = max(counts.values())
        shown = tuple(f"store {store_id}: {number} {what}" for store_id, number in sorted(counts.items()))
        if most > 1.5 * total / len(counts):
            advice = "see PD's schedulers (balance-leader, balance-region) and store weights; evict-leader causes this"
            findings.append(Finding(WARNING, f"{what} are not balanced", shown[:SHOWN], advice))
    part = "" if found.complete else " (only some were counted)"
    return findings or [Finding(OK, f"{plural(found.regions, 'region')}, distributed evenly{part}")]


def hotspots(found: Sequence[ev.HotRegion]) -> list[Finding]:
    """Report a region that has most of the traffic. It is a warning only if other stores could share the load."""
    findings = []
    for one in found[:3]:
        is_much = one.bytes_rate > (1 << 20) or one.query_rate > 1_000
        if is_much and one.share > 0.5:
            requests = f" {one.query_rate:,.0f} requests/s," if one.query_rate else ""
            shown = (
                f"{one.share:.0%} of the {one.kind} traffic of hot regions: {size_text(one.bytes_rate)}/s,"
                f"{requests} on store {one.store_id}",
            )
            advice = "`pytikv heat` names its tables and keys, and says what helps"
            severity = INFO if one.is_only_store else WARNING
            findings.append(Finding(severity, f"region {one.region_id} is hot", shown, advice))
    return findings or [Finding(OK, "no region stands out in the stores' last reports")]


def locks(found: ev.Locks) -> list[Finding]:
    """Find locks that outlived their TTL, and locks that are held for long."""
    by_age = sorted(found.locks, key=lambda lock: lock.start_ts)
    left_over = [lock for lock in by_age if _lock_age_s(lock, found) * 1000 > lock.ttl_ms]
    long_held = [lock for lock in by_age if 10_000 < _lock_age_s(lock, found) * 1000 <= lock.ttl_ms]
    findings = []
    if left_over:
        title = f"{plural(len(left_over), 'lock')} outlived the transaction"
        advice = (
            "their clients died or lost the connection. Readers resolve them one by one;"
            " client.resolve_locks() resolves all"
        )
        findings.append(Finding(WARNING, title, _lock_lines(left_over, found), advice))
    if long_held:
        title = f"{plural(len(long_held), 'lock')} held for more than 10 s"
        advice = (
            "find the transaction by its start_ts in the clients' logs: keep transactions short, and do nothing slow"
            " between the first lock and the commit"
        )
        findings.append(Finding(WARNING, title, _lock_lines(long_held, found), advice))
    seen = f"{plural(found.regions, 'region')} checked{'' if found.complete else ', not all'}"
    if findings:
        return findings
    title = f"{plural(len(by_age), 'lock')}{', none of them old' if by_age else ''}"
    return [Finding(OK, title, (*_lock_lines(by_age[:3], found), seen))]


def _lock_age_s(lock: ev.Lock, found: ev.Locks) -> float:
    return (found.now.physical_ms - lock.start_ts.physical_ms) / 1000


def _lock_lines(chosen: Sequence[ev.Lock], found: ev.Locks) -> tuple[str, ...]:
    lines = [
        f"{lock.kind} on {lock.key}, held {duration(_lock_age_s(lock, found))} by start_ts {int(lock.start_ts)}"
        f" (began {lock.start_ts.datetime:%Y-%m-%d %H:%M:%S} UTC, ttl {lock.ttl_ms:,} ms, primary {lock.primary})"
        for lock in chosen[:SHOWN]
    ]
    return (*lines, *((f"and {len(chosen) - SHOWN} more",) if len(chosen) > SHOWN else ()))


def values(found: ev.Values) -> list[Finding]:
    """Report values above 1 MiB, which delay other requests on their connection and in their region's Raft log."""
    huge = [one for one in found.largest if one.size > 6 << 20]
    large = [one for one in found.largest if one.size > 1 << 20]
    lines = tuple(f"{one.kind} {one.key}: {size_text(one.size)}" for one in large[:SHOWN])
    sample = f"{plural(found.sampled, 'value')} sampled, {size_text(found.sampled_bytes)}"
    advice = "keep values below 1 MiB: split them, or store the large part elsewhere"
    if large:
        severity = CRITICAL if huge else WARNING
        return [Finding(severity, f"{plural(len(large), 'value')} larger than 1 MiB", (*lines, sample), advice)]
    largest = f", the largest {size_text(found.largest[0].size)}" if found.largest else ""
    return [Finding(OK, f"no large values{largest}", (sample,))]


def process(found: ev.Process) -> list[Finding]:
    """Check that threads of this process get the CPU in time, and that there are free connections."""
    late, usual = percentile(found.delays_s, 95), median(found.delays_s)
    shown = (
        f"threads wake up {milliseconds(usual)} (P50), {milliseconds(late)} (P95) too late;"
        f" {plural(found.threads, 'thread')}, switch interval {milliseconds(found.switch_interval_s)}",
    )
    findings = []
    # An idle process cannot hold its own interpreter lock: then other processes have the CPU.
    if usual > 0.8 * found.switch_interval_s and found.threads > 1 and found.busy > _BUSY:
        advice = (
            "other threads hold the interpreter lock (GIL), so every answer waits for it. Move computations to other"
            " processes, or reduce sys.setswitchinterval"
        )
        findings.append(Finding(WARNING, "the interpreter is contended", shown, advice))
    elif late > 0.02:
        advice = "the CPU is overloaded: check the load of the machine and the CPU limit of the container"
        findings.append(Finding(WARNING, "this process gets the CPU late", shown, advice))
    if found.connections_waiting:
        held = (f"{found.connections_open} of {found.connections_max} open, {found.connections_waiting} calls waiting",)
        advice = "raise max_connections, or use fewer threads"
        findings.append(Finding(WARNING, "calls wait for connections", held, advice))
    return findings or [Finding(OK, "this process gets the CPU in time", shown)]


def groups(found: ev.Groups) -> list[Finding]:
    """Check that the client's resource group exists, and list all groups."""
    lines = tuple(
        f"{name}: {'unlimited' if units >= 2**31 - 1 else f'{units:,} units/s'}{', may burst' if burst else ''}"
        for name, (units, burst) in sorted(found.groups.items())
    )
    if found.wanted and found.wanted not in found.groups:
        title = f"there is no resource group {found.wanted!r}"
        return [Finding(WARNING, title, lines[:SHOWN], "create it, or change the option resource_group")]
    return [Finding(OK, plural(len(lines), "resource group"), lines[:SHOWN])]
