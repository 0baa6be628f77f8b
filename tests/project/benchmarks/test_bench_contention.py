"""The benchmarks of contention run on each kind of store, and their checks notice wrong rows."""

import dataclasses
import random
import re

import pytest

import pytikv
from tests.project.benchmarks.running import benchmark_module, printed_rows
from tests.support.paths import ROOT

__all__ = ["benchmark_module"]


SMALL_SHOP = ["--warehouses=1", "--workers=4", "--items=50"]
BOTH_FORMS = ["pytikv, serializable", "pytikv, serializable, reads ahead"]
SMALL_CROWD = ["--guests=6", "--places=4", "--clients", "1", "2"]


def keys_left(url: str) -> list[object]:
    with pytikv.TransactionClient.connect(url) as db:
        return list(db.snapshot().scan_prefix(b"bench_", limit=1))


@pytest.mark.sim
@pytest.mark.long
def test_the_log_is_followed_on_a_url_and_its_keys_are_deleted(benchmark_module, capsys, new_place) -> None:
    url = new_place("served v1").url
    benchmark_module("ordered_log").main([url, "--processes=1", "--tasks=2", "--rounds=1", "--seconds=0.2"])
    assert len(printed_rows(capsys)) == 4
    assert keys_left(url) == []


@pytest.mark.long
def test_a_simulated_crowd_is_served(benchmark_module, capsys) -> None:
    benchmark_module("crowd").main(["--simulate", *SMALL_CROWD])
    rows = printed_rows(capsys)
    assert [row["failed"] for row in rows.values()] == ["0"] * 6
    for rule in ("seats", "quota"):
        alone = rows[f"{rule}, 6 guests for 4 places, one worker"]
        assert (alone["attempts"], alone["of one worker's rate"]) == ("1.00", "100 %")


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize("kind", [[], ["--threads"]], ids=["tasks", "threads"])
def test_a_crowd_runs_on_a_url_and_deletes_its_keys(benchmark_module, capsys, new_place, kind) -> None:
    url = new_place("served v1").url
    benchmark_module("crowd").main([url, *SMALL_CROWD, *kind])
    assert len(printed_rows(capsys)) == 6
    assert keys_left(url) == []


@pytest.mark.long
@pytest.mark.parametrize(("more", "rows"), [([], 4), (["--overload", "5"], 1)])
def test_a_small_sale_is_measured_and_checked(benchmark_module, capsys, more, rows) -> None:
    benchmark_module("sale").main(["--tasks=3", "--threads=3", "--rounds=1", "--seconds=0.01", *more])
    assert len(printed_rows(capsys)) == rows


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(("workload", "rows"), [("sale", 4), ("row", 3), ("bookings", 1)])
def test_the_fairness_of_turns_is_measured_and_checked(
    benchmark_module, capsys, monkeypatch, new_place, workload, rows
):
    program = benchmark_module("fair_turns")
    monkeypatch.setattr(program, "_LONGEST_WAIT_S", 600)
    program.main([workload, new_place("served v1").url, "--seconds=0.01", "--runs=2", "--guests=8"])
    assert len(printed_rows(capsys)) == rows


@pytest.mark.long
@pytest.mark.process
def test_a_workload_of_the_retry_goals_is_simulated(benchmark_module) -> None:
    [run] = benchmark_module("retry_goals").measure(ROOT / "src", 1, ["begin beside 8 clients"])
    assert 0 < run["outsider_rate"] < run["rate"]


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({}, None),
        ({"rate": 84}, "only 84% of the better release's commits"),
        ({"outsider_longest_s": 2.1}, "a call of run has waited more than 2 s"),
        ({"failures": 1}, "a call has failed"),
        ({"least_outsider_rate": 0}, "the further writer has committed nothing"),
    ],
)
def test_a_missed_retry_goal_is_reported(benchmark_module, changes, fault) -> None:
    today = {"rate": 85, "longest_s": 2, "outsider_longest_s": 2, "least_outsider_rate": 1, "failures": 0} | changes
    figures = {"0.5.0": {"rate": 50}, "0.6.0": {"rate": 100}, "today": today}
    assert benchmark_module("retry_goals").missed_goals("row", figures) == ([f"row: {fault}"] if fault else [])


@pytest.mark.parametrize(
    ("told", "stored", "fault"),
    [
        ([True, True, False], [1, 0], None),
        ([True, True, True], [0, 1, 2], "3 guests have one of 2 places"),
        ([True, True, False], [0, 2], "the stored guests are not those who were given a place"),
        ([True, False, False], [0], "a guest was turned away although places are free"),
    ],
)
def test_the_check_of_a_crowd_notices_wrong_rows(benchmark_module, told, stored, fault) -> None:
    crowd = benchmark_module("crowd")
    guests = [crowd.Guest(None, "UA15", number, has_place=has_place) for number, has_place in enumerate(told)]
    assert crowd.fault_of(guests, stored, places=2) == fault


@pytest.mark.long
def test_simulated_tpcc_commits_under_each_isolation(benchmark_module, capsys) -> None:
    isolations = ["serializable", "pessimistic", "SI"]
    benchmark_module("tpcc").main(["--simulate", *SMALL_SHOP, "--seconds=0.2", "--isolation", *isolations])
    rows = printed_rows(capsys)
    forms = ["serializable", "serializable, reads ahead", "pessimistic", "SI", "SI, reads ahead"]
    assert list(rows) == [f"pytikv, {form}" for form in forms]
    assert all(int(row["commits a second"]) > 0 for row in rows.values())


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("is_simulated", [True, False], ids=["simulated", "served"])
def test_tpcc_runs_beside_postgresql(benchmark_module, capsys, new_place, is_simulated) -> None:
    pytest.importorskip("psycopg")
    store = "--simulate" if is_simulated else new_place("served v1").url
    try:
        benchmark_module("tpcc").main([store, *SMALL_SHOP, "--seconds=0.2", "--postgres"])
    except benchmark_module("harness").Unavailable as error:
        pytest.skip(str(error))
    assert list(printed_rows(capsys)) == [*BOTH_FORMS, "PostgreSQL, SERIALIZABLE"]
    assert is_simulated or keys_left(store) == []


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.process
def test_tpcc_delays_the_links_to_pd_and_the_store(benchmark_module, capsys) -> None:
    pytest.importorskip("rocksdict")
    benchmark_module("tpcc").main([*SMALL_SHOP, "--seconds=0.1", "--delay-ms=2"])
    trips_ms = dict(re.findall(r"round trip to (.+): ([\d.]+) ms", capsys.readouterr().out))
    assert list(trips_ms) == ["PD", "the store"]
    assert all(float(trip_ms) >= 2 for trip_ms in trips_ms.values())


@pytest.mark.parametrize(
    "arguments",
    [["--delay-ms=-1"], ["--delay-ms=nan"], ["--delay-ms=1", "--simulate"], ["--delay-ms=1", "tikv://127.0.0.1:1"]],
)
def test_tpcc_refuses_a_delay_that_it_cannot_add(benchmark_module, capsys, arguments) -> None:
    with pytest.raises(SystemExit):
        benchmark_module("tpcc")._arguments(arguments)
    assert "error: --delay-ms" in capsys.readouterr().err


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.process
def test_the_cost_of_tpcc_is_counted(benchmark_module, capsys, new_place) -> None:
    tpcc_cpu, url = benchmark_module("tpcc_cpu"), new_place("served v1").url
    with tpcc_cpu.start_worker("now", ROOT / "src", url, "1") as worker:
        tpcc_cpu.compare([worker], rounds=1, counted=5)
    rows = printed_rows(capsys)
    assert float(rows["requests"]["now"]) > float(rows["of them `KvPrewrite`"]["now"]) > 0
    assert int(rows["Python calls"]["now"].replace(",", "")) > 1000
    assert keys_left(url) == []


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.process
def test_the_cost_of_queries_is_compared(benchmark_module, capsys, new_place, monkeypatch) -> None:
    query_cpu, url = benchmark_module("query_cpu"), new_place("served v1").url
    monkeypatch.setattr(query_cpu, "_ROUND_QUERIES", 20)
    versions = dict.fromkeys(["now", "again"], ROOT / "src")
    with query_cpu.workers_of(versions, "query_calls.py", url, "2") as workers:
        query_cpu.print_queries(workers, "two tasks", rounds=1)
    assert capsys.readouterr().out.count(", two tasks |") == 4
    assert keys_left(url) == []


@pytest.mark.parametrize(
    ("kind", "at", "change", "broken"),
    [
        ("Warehouse", 0, {"ytd": 1}, [1, 8]),
        ("District", 0, {"ytd": 1}, [1, 9]),
        ("District", 0, {"next_order": 99}, [2]),
        ("OpenOrder", 1, {"order_id": 1}, [3, 5]),
        ("Order", 0, {"line_count": 99}, [4, 6]),
        ("Line", 0, {"is_delivered": False}, [7]),
        ("History", 0, {"amount": 1}, [8, 9, 10]),
        ("Customer", 0, {"deliveries": 1}, [11]),
        ("Customer", 0, {"paid": 1}, [12]),
    ],
)
def test_each_condition_of_tpcc_notices_a_wrong_row(benchmark_module, kind, at, change, broken) -> None:
    shop, conditions = benchmark_module("shop.rows"), benchmark_module("shop.conditions")
    rows = shop.population(shop.Size(warehouses=1, items=10), random.Random(1))
    records = rows[getattr(shop, kind)]
    records[at] = dataclasses.replace(records[at], **change)
    faults = conditions.faults_of(conditions.Totals.of(rows), conditions.Totals(), rows)
    assert faults == [f"condition {number} is broken" for number in broken]


def test_the_totals_of_tpcc_notice_a_lost_commit(benchmark_module) -> None:
    shop, conditions = benchmark_module("shop.rows"), benchmark_module("shop.conditions")
    rows = shop.population(shop.Size(warehouses=1, items=10), random.Random(1))
    faults = conditions.faults_of(conditions.Totals.of(rows), conditions.Totals(orders=1), rows)
    assert faults == ["the total `orders` is 300, but the commits make it 301"]


def test_the_table_and_the_requests_by_hand_give_the_same_results(benchmark_module, new_place, capsys):
    overhead = benchmark_module("table_overhead")
    with pytikv.connect(new_place("served v1").url) as db:
        overhead.print_ratios(db, overhead.bytecodes, rounds=1, calls=1, warm_up=1)
    rows = printed_rows(capsys)
    assert len(rows) == 10
    assert float(rows["get"]["by hand"]) > 0
