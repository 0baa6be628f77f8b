"""The traffic of the demonstration ends, its totals agree, and it survives a lost server."""

import threading

import pytest

import pytikv
from pytikv.testing.server import ServerProcess
from pytikv.tools.demo.traffic import Traffic
from tests.support.waiting import until


@pytest.mark.long
def test_traffic_runs_all_operations_and_its_totals_agree() -> None:
    with (
        pytikv.RawClient.connect("embedded://:memory:traffic") as raw,
        pytikv.TransactionClient.connect("embedded://:memory:traffic") as db,
    ):
        traffic = Traffic(raw, db, per_second=2_000)
        report, runner = traffic.report, threading.Thread(target=traffic.run, args=(600,))
        runner.start()
        try:
            until(lambda: len(report.calls) == 10 and report.calls["audit"] >= 30, 120)
        finally:
            traffic.stop()
            runner.join()
        assert Traffic(raw, db).run(0.05).summary()["seconds"] >= 0.05
    assert len(report.calls) == 10
    assert report.wrong_audits == 0
    assert set(report.errors) <= {"WriteConflict", "Deadlock", "KeyLocked"}


@pytest.mark.long
def test_traffic_survives_a_lost_server() -> None:
    with ServerProcess() as server:
        url = f"{server.url}?sla=traffic=100&service_class=traffic"
        with pytikv.RawClient.connect(url) as raw, pytikv.TransactionClient.connect(url) as db:
            traffic = Traffic(raw, db)
            runner = threading.Thread(target=traffic.run, args=(60.0,))
            runner.start()
            try:
                until(lambda: bool(traffic.report.calls))
                # The short limit begins only now, because the accounts must be created on a slow machine too.
                raw.sla["traffic"] = db.sla["traffic"] = 0.3
                calls = traffic.report.calls.total()
                until(lambda: traffic.report.calls.total() > calls)
                server.pause()
                until(lambda: bool({"DeadlineExceeded", "RegionUnavailable"} & set(traffic.report.errors)))
                server.resume()
            finally:
                traffic.stop()
                runner.join()
    assert traffic.report.seconds < 60
