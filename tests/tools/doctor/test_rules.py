"""The judges turn evidence into findings. Each threshold is tested from both sides, without a cluster."""

import random
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.tools.doctor import cluster_rules, maintenance_rules
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.examine import CHECKS
from pytikv.tools.doctor.findings import CheckResult, Finding, Report, Severity
from pytikv.types import Timestamp

OK, INFO, WARNING, CRITICAL = Severity.OK, Severity.INFO, Severity.WARNING, Severity.CRITICAL
DAY = 86_400.0
GIB = 1 << 30
NOW = Timestamp.compose(1_800_000_000_000)


USERS = ev.TableState("user", "user")


def with_index(state: str) -> ev.TableState:
    return USERS._replace(indexes=(ev.Unready("city", state, "a reason"),))


def ago(seconds: float) -> Timestamp:
    return Timestamp.compose(NOW.physical_ms - int(seconds * 1000))


def clock(offset_ms: float, round_trip_ms: float = 1.0) -> ev.ClockSample:
    return ev.ClockSample(1000.0, 1000.0 + round_trip_ms / 2 + offset_ms, 1000.0 + round_trip_ms)


def store(store_id: int, total_s: float, server_s: float = 0.0, queued_s: float = 0.0) -> ev.StoreLatency:
    server, queued = ((server_s,) * 20, (queued_s,) * 20) if server_s else ((), ())
    return ev.StoreLatency(store_id, f"s:{store_id}", (total_s,) * 20, server, queued)


def lock(age_s: float, ttl_ms: int) -> ev.Locks:
    return ev.Locks(NOW, (ev.Lock("k", "p", ago(age_s), "Put", ttl_ms),), 1)


def tls(days: float, error: str = "") -> ev.Certificates:
    return ev.Certificates(True, 0.0, (ev.Certificate("a:1", days * DAY, ("a",), error),))


def process(late_s: float, threads: int = 4, waiting: int = 0, busy: float = 1.0) -> ev.Process:
    return ev.Process((late_s,) * 100, threads, 0.005, busy, 8, 8, waiting)


PD, PD2 = ev.Endpoint("pd", "p:1", is_leader=True), ev.Endpoint("pd", "p:2")
DEAD_PD = ev.Endpoint("pd", "p:3", error="connection refused")
STORE, DEAD_STORE = ev.Endpoint("store", "s:1"), ev.Endpoint("store", "s:2", error="no answer")
SAME = {"s:1": "8.5.0", "s:2": "8.5.0"}

CASES: list[tuple[Callable[[Any], list[Finding]], Any, Severity, str]] = [
    (cluster_rules.endpoints, ev.Endpoints((PD, STORE)), OK, "1 PD and 1 store answer"),
    (cluster_rules.endpoints, ev.Endpoints((PD, DEAD_PD, STORE)), WARNING, "1 of 2 PD endpoints"),
    (cluster_rules.endpoints, ev.Endpoints((DEAD_PD,)), CRITICAL, "no PD answers"),
    (cluster_rules.endpoints, ev.Endpoints((PD2, STORE)), CRITICAL, "no leader"),
    (cluster_rules.endpoints, ev.Endpoints((PD,), "unknown keyspace"), CRITICAL, "cannot connect"),
    (cluster_rules.endpoints, ev.Endpoints((PD, STORE, DEAD_STORE)), CRITICAL, "1 of 2 stores"),
    (cluster_rules.certificates, ev.Certificates(False, 0.0), OK, "nothing leaves this machine"),
    (cluster_rules.certificates, ev.Certificates(False, 0.0, plaintext_hosts=("db:1",)), WARNING, "not encrypted"),
    (cluster_rules.certificates, tls(90), OK, "good for 90 days"),
    (cluster_rules.certificates, tls(14), WARNING, "expires soon"),
    (cluster_rules.certificates, tls(2), CRITICAL, "about to expire"),
    (cluster_rules.certificates, tls(0, "certificate has expired"), CRITICAL, "refused"),
    (cluster_rules.versions, ev.Versions("1", "v8.5.0", SAME, 1, ""), OK, "versions agree"),
    (cluster_rules.versions, ev.Versions("1", "v8.5.0", SAME | {"s:3": "8.1.0"}, 1, ""), WARNING, "different versions"),
    (
        cluster_rules.versions,
        ev.Versions("1", "v4.0.9", {"s:1": "4.0.9"}, 1, "", untested=("s:1: 4.0.9",)),
        WARNING,
        "old",
    ),
    (cluster_rules.versions, ev.Versions("1", "v9.0.0", SAME, 1, ""), INFO, "different major"),
    (cluster_rules.versions, ev.Versions("1", "v8.5.0", SAME, 1, "", ("s:1: 8.5.0",)), INFO, "a watch can crash"),
    (cluster_rules.clocks, (clock(40), clock(0, 5000)), OK, "agrees"),
    (cluster_rules.clocks, (clock(700),), WARNING, "differs"),
    (cluster_rules.clocks, (clock(-700),), WARNING, "differs"),
    # The round trip may explain the difference.
    (cluster_rules.clocks, (clock(700, 2000),), OK, "agrees"),
    (cluster_rules.clocks, (clock(-3_600_000),), CRITICAL, "far off"),
    (cluster_rules.latencies, (store(1, 0.001), store(2, 0.002)), OK, "equally fast"),
    (cluster_rules.latencies, (store(1, 0.001), store(2, 0.001), store(3, 0.02)), WARNING, "s:3 is slow"),
    (cluster_rules.latencies, (store(1, 0.2),), WARNING, "takes 200 ms"),
    (cluster_rules.latencies, (store(1, 0.02, 0.019, 0.015),), WARNING, "queues"),
    (cluster_rules.latencies, (ev.StoreLatency(1, "s:1", error="no"),), CRITICAL, "did not answer"),
    (
        cluster_rules.stores,
        (ev.StoreState(1, "s:1", silent_s=5, capacity=GIB, available=GIB),),
        OK,
        "1 store, all up",
    ),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", "Down", 4000),), CRITICAL, "is Down"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", "Disconnected"),), CRITICAL, "is Disconnected"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", "Disconnected", responds=True),), WARNING, "PD gets no heartbeats"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", "Offline"),), WARNING, "is Offline"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", silent_s=90),), WARNING, "silent"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", capacity=100, available=10),), WARNING, "running out of disk"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", capacity=100, available=1),), CRITICAL, "running out of disk"),
    (cluster_rules.stores, (ev.StoreState(1, "s:1", slow_score=95),), WARNING, "slow according to PD"),
    (cluster_rules.balance, ev.Balance({1: 20, 2: 22}, {1: 42, 2: 42}, 42), OK, "evenly"),
    (cluster_rules.balance, ev.Balance({1: 42, 2: 0}, {1: 42, 2: 42}, 42), WARNING, "leaders are not balanced"),
    # There are too few regions to judge.
    (cluster_rules.balance, ev.Balance({1: 3, 2: 0}, {1: 3, 2: 3}, 3), OK, "evenly"),
    (cluster_rules.balance, ev.Balance({1: 1}, {1: 1}, 2, without_leader=(7,)), CRITICAL, "without a leader"),
    (cluster_rules.balance, ev.Balance({1: 1}, {1: 1}, 1, with_down_peers=(7,)), WARNING, "down"),
    (cluster_rules.hotspots, (), OK, "no region"),
    (cluster_rules.hotspots, (ev.HotRegion("read", 4, 1, 9 << 20, 100, 0.9),), WARNING, "region 4 is hot"),
    (cluster_rules.hotspots, (ev.HotRegion("read", 4, 1, 9 << 20, 100, 0.2),), OK, "no region"),
    (cluster_rules.hotspots, (ev.HotRegion("write", 4, 1, 900, 10, 1.0),), OK, "no region"),
    (cluster_rules.locks, lock(2, 3000), OK, "none of them old"),
    (cluster_rules.locks, lock(4, 3000), WARNING, "outlived"),
    (cluster_rules.locks, lock(30, 60_000), WARNING, "held for more than 10 s"),
    (cluster_rules.values, ev.Values(2, 10, (ev.Value("raw", "k", 5),)), OK, "no large values"),
    (cluster_rules.values, ev.Values(1, 2 << 20, (ev.Value("raw", "k", 2 << 20),)), WARNING, "larger than 1 MiB"),
    (cluster_rules.values, ev.Values(1, 7 << 20, (ev.Value("txn", "k", 7 << 20),)), CRITICAL, "larger than 1 MiB"),
    (maintenance_rules.collection, ev.Collection(NOW, Timestamp(0), Timestamp(0)), INFO, "never"),
    (maintenance_rules.collection, ev.Collection(NOW, Timestamp(0), Timestamp(0), (), 600, True), INFO, "never"),
    (maintenance_rules.collection, ev.Collection(NOW, Timestamp(0), Timestamp(0), (), DAY, False), INFO, "never"),
    (
        maintenance_rules.collection,
        ev.Collection(NOW, Timestamp(0), Timestamp(0), (), DAY, True),
        WARNING,
        "has never moved",
    ),
    (maintenance_rules.collection, ev.Collection(NOW, ago(600), ago(600)), OK, "is collected"),
    (maintenance_rules.collection, ev.Collection(NOW, ago(600), ago(9000)), INFO, "behind"),
    (maintenance_rules.collection, ev.Collection(NOW, ago(600), ago(2 * DAY)), WARNING, "far behind"),
    (
        maintenance_rules.collection,
        ev.Collection(NOW, ago(2 * DAY), ago(2 * DAY), life_time_s=2 * DAY),
        OK,
        "is collected",
    ),
    (
        maintenance_rules.collection,
        ev.Collection(NOW, ago(9000), ago(9000), (ev.Barrier("b", 9000, 60),)),
        INFO,
        "behind",
    ),
    (
        maintenance_rules.collection,
        ev.Collection(NOW, ago(0), ago(0), (ev.Barrier("b", 2 * DAY, 60),)),
        WARNING,
        "barrier 'b'",
    ),
    (maintenance_rules.followers, [ev.Follower("log", ev.Barrier("b", 20, 60))], OK, "up to date"),
    (maintenance_rules.followers, [ev.Follower("log", ev.Barrier("b", 900, 60))], WARNING, "15 min behind"),
    (maintenance_rules.followers, [ev.Follower("log", ev.Barrier("b", 900, 60), is_starting=True)], INFO, "full copy"),
    (maintenance_rules.tables, ev.Tables((USERS,), "m"), OK, "1 table"),
    (maintenance_rules.tables, ev.Tables((USERS,), "m", is_complete=False), INFO, "too many keys outside tables"),
    (maintenance_rules.tables, ev.Tables((with_index("undeclared"),), "m"), INFO, "is not declared"),
    (maintenance_rules.tables, ev.Tables((with_index("leaving"),), "m"), WARNING, "is not ready"),
    (maintenance_rules.jobs, [ev.Job("slugs", "backfill", "", 5)], OK, "1 job running"),
    (maintenance_rules.jobs, [ev.Job("slugs", "backfill", "", 900)], WARNING, "stalled"),
    (maintenance_rules.restores, [ev.Restore("restore", "f", "a restore", "repeat it", 5)], INFO, "there is a restore"),
    (maintenance_rules.restores, [ev.Restore("restore", "f", "a restore", "repeat it", 900)], WARNING, "stalled"),
    (maintenance_rules.restores, [ev.Restore("copy", "u", "a copy", "repeat it", 5, is_following=True)], OK, "standby"),
    (
        maintenance_rules.restores,
        [ev.Restore("copy", "u", "a copy", "repeat it", 900, is_following=True)],
        WARNING,
        "behind u",
    ),
    (maintenance_rules.backups, ev.Backups("f", DAY, "f/1", 3600), OK, "60 min old"),
    (maintenance_rules.backups, ev.Backups("f", DAY, "f/1", 3 * DAY), WARNING, "3 days old"),
    (cluster_rules.process, process(0.0001), OK, "in time"),
    (cluster_rules.process, process(0.005), WARNING, "contended"),
    (cluster_rules.process, process(0.005, busy=0.1), OK, "in time"),
    (cluster_rules.process, process(0.03, busy=0.1), WARNING, "gets the CPU late"),
    (cluster_rules.process, process(0.03, threads=1), WARNING, "gets the CPU late"),
    (cluster_rules.process, process(0.0001, waiting=3), WARNING, "wait for connections"),
    (cluster_rules.groups, ev.Groups({"default": (2**31 - 1, True)}), OK, "1 resource group"),
    (cluster_rules.groups, ev.Groups({"default": (1000, False)}, "shop"), WARNING, "no resource group 'shop'"),
]


@pytest.mark.parametrize(
    ("judge", "evidence", "severity", "words"),
    CASES,
    ids=lambda value: getattr(value, "__name__", None) or str(value)[:40],
)
def test_judgement(judge: Callable[[Any], list[Finding]], evidence: Any, severity: Severity, words: str) -> None:
    findings = judge(evidence)
    assert max(finding.severity for finding in findings) is severity
    assert words in " ".join(finding.title for finding in findings)
    for finding in findings:
        if finding.severity >= WARNING:
            assert finding.advice or finding.evidence, finding


def test_every_judge_has_cases() -> None:
    assert {judge for judge, *_ in CASES} == {check.evaluate for check in CHECKS}


def test_the_evidence_is_shown() -> None:
    (finding,) = cluster_rules.locks(lock(30, 3000))
    assert str(int(ago(30))) in finding.evidence[0]
    assert "ttl 3,000 ms" in finding.evidence[0]
    assert "primary p" in finding.evidence[0]
    (finding,) = cluster_rules.latencies((store(1, 0.010, 0.004, 0.001),))
    assert "network 6.00 ms + queue 1.00 ms + server 3.00 ms" in finding.evidence[0]
    (finding,) = cluster_rules.clocks((clock(-700),))
    assert "700 ms ahead of PD" in finding.evidence[0]
    (finding,) = cluster_rules.clocks((clock(700),))
    assert "700 ms behind PD" in finding.evidence[0]


@pytest.mark.parametrize(("severity", "code"), [(OK, 0), (INFO, 0), (WARNING, 1), (CRITICAL, 2)])
def test_exit_codes(severity: Severity, code: int) -> None:
    checks = (CheckResult("a", "A", (Finding(OK, "x"), Finding(severity, "y"))), CheckResult("b", "B", could_not="no"))
    assert Report("t", checks).exit_code == code


def test_a_skipped_check_does_not_change_the_exit_code() -> None:
    report = Report("t", (CheckResult("a", "A", could_not="no"),))
    assert report.exit_code == 0
    assert report.checks[0].record()["severity"] == "unknown"


def test_regions_that_were_not_tried_are_neither_critical_nor_an_imbalance() -> None:
    findings = cluster_rules.balance(ev.Balance({1: 40, 2: 0}, {1: 100, 2: 100}, 100, untried=tuple(range(60))))
    assert [finding.title for finding in findings if finding.severity != INFO and "leader" in finding.title] == [
        "PD knows no leader of 60 regions, and there was no time to try them"
    ]
    assert CRITICAL not in [finding.severity for finding in findings]


@pytest.mark.parametrize("seed", range(30))
def test_a_disk_is_critical_before_tikv_refuses_transactions(seed: int) -> None:
    rng = random.Random(seed)
    capacity = int(GIB * 10 ** rng.uniform(1, 4))
    configured = rng.choice([None, GIB, 5 * GIB, capacity // 10])
    refused_at = max(5 * GIB if configured is None else configured, capacity // 20)
    store = ev.StoreState(1, "s:1", capacity=capacity, available=refused_at * 5 // 4, reserve_space=configured)
    (finding,) = cluster_rules.stores([store])
    assert finding.severity is CRITICAL
    assert cluster_rules.stores([store._replace(available=max(refused_at * 2, capacity // 5) + GIB)])[0].severity is OK


def test_a_small_disk_without_a_reserve_is_fine() -> None:
    assert cluster_rules.stores([ev.StoreState(1, "s:1", capacity=4 * GIB, available=GIB)])[0].severity is OK
