"""Metrics, traces and profiles show the check of a serializable commit, and its conflicts."""

import pickle

import pytikv
from tests.observe.exporters import EMBEDDED, exporter, provider, registry
from tests.support.rivals import as_rival
from tests.support.scraping import counts, samples

__all__ = ["exporter", "provider", "registry"]


def conflict_once():
    """Run a transaction whose first check fails and whose second one passes."""

    def work(txn):
        if txn.get(b"a") is None:
            with as_rival():
                db.run(lambda other: other.put(b"a", b""), isolation="SI")
        txn.put(b"b", b"")

    with pytikv.TransactionClient.connect(EMBEDDED) as db:
        db.run(work, isolation="serializable")


def test_metrics(registry):
    conflict_once()
    assert samples(registry, "tikv_txn_conflicts_total") == {("ReadConflict",): 1}
    assert samples(registry, "tikv_txn_total") == {("optimistic", "conflict"): 1, ("optimistic", "committed"): 2}
    assert counts(registry, "tikv_txn_phase_duration_seconds")["check",] == 2


def test_traces(exporter):
    conflict_once()
    other, failed, passed = [span for span in exporter.get_finished_spans() if span.name == "txn_commit"]
    assert {"tikv.isolation", "tikv.phase.check_ms"}.isdisjoint(other.attributes)
    assert failed.attributes["tikv.isolation"] == "serializable"
    assert failed.events[-1].attributes["tikv.conflict"] == "ReadConflict"
    assert "tikv.phase.check_ms" in passed.attributes


def test_a_profile():
    with pytikv.profile() as report:
        conflict_once()
    assert (report.checks.count, report.checks.failed, report.read_conflicts) == (2, 1, 1)
    assert report.to_dict()["checks"]["count"] == 2
    assert str(report).splitlines()[-1].split()[:2] == ["2", "1"]
    assert pickle.loads(pickle.dumps(report)) == report
    with pytikv.profile() as other:
        pass
    assert "checks of reads" not in str(other)
