"""The doctor tells a store that is down from a store that only this machine cannot reach."""

import json

import pytest
from typer.testing import CliRunner

from pytikv.cluster import LocalCluster
from pytikv.tools.cli.app import app
from pytikv.tools.doctor import cluster_rules, examine
from pytikv.tools.doctor import evidence as ev


def test_only_a_store_that_no_other_store_reaches_counts_as_down():
    stores = (
        ev.Endpoint("store", "a:1"),
        ev.Endpoint("store", "b:1", error="refused"),
        ev.Endpoint("store", "c:1", error="refused", reached_by="a:1"),
    )
    down, cut_off = cluster_rules.endpoints(ev.Endpoints(stores))
    assert (down.title, down.evidence) == ("1 of 3 stores do not answer", ("store b:1: refused",))
    assert cut_off.title == "the cluster can reach store c:1, but this machine cannot"
    assert "forwarding=True" in cut_off.advice


@pytest.mark.parametrize(("leader", "advice"), [("b:1", "forwarding=True"), ("a:1", "start them")])
def test_a_silent_pd_that_the_others_follow_is_not_taken_for_dead(leader, advice):
    pds = ev.Endpoint("pd", "a:1", is_leader=True, leader=leader), ev.Endpoint("pd", "b:1", error="no answer")
    (finding,) = cluster_rules.endpoints(ev.Endpoints(pds))
    assert advice in finding.advice


@pytest.mark.long
def test_a_store_that_is_cut_off_is_named(real_binaries, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(examine, "CHECKS", examine.CHECKS[:1])

    def titles():
        done = CliRunner().invoke(app, ["doctor", "--url", cluster.url, "--json"])
        return [finding["title"] for finding in json.loads(done.stdout)["checks"][0]["findings"]]

    with LocalCluster(2, binaries=real_binaries, proxies=True) as cluster:
        store = next(one for one in cluster.stores if one.name != cluster.leader().name)
        for silently in (True, False):
            store.cut_off(silently=silently)
            assert titles() == [f"the cluster can reach store {store.address}, but this machine cannot"]
        store.kill()
        assert titles() == ["1 of 2 stores do not answer"]
