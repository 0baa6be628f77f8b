"""Restores and copies go on after a lost response, with the default options."""

import pytest

import pytikv
from pytikv.backup import TakenOver, backup, copy, restore, unfinished
from pytikv.backup.markers import MARKER_PREFIX
from tests.backup.following import at_once, running
from tests.support.lost_responses import lossy_server

pytestmark = pytest.mark.own_server("the server loses responses")

# A run repeats a failed call only twice, so that more lost responses show that the client has resent the request.
RAW_LOSSES = [("batch_put", 4), ("batch_delete", 4), ("compare_and_swap", 1), ("delete", 1)]


def transfer(how, source, target, folder, **options):
    if how == "copy":
        return copy(source, target, **options)
    backup(source, folder, kind=options["kind"])
    return restore(folder, target, **options)


@pytest.mark.parametrize(("write", "losses"), RAW_LOSSES)
@pytest.mark.parametrize("how", ["restore", "copy"])
def test_raw_pairs_arrive_whichever_write_loses_its_response(data, folder, monkeypatch, how, write, losses):
    source = data.filled(txn=0, raw=5)
    with lossy_server(monkeypatch) as server:
        with pytikv.RawClient.connect(server.direct_url) as kv:
            kv.put(b"replaced", b"old")
        server.to_lose[write] = losses
        report = transfer(how, source, server.url, folder, kind="raw", replace=True)
        assert (server.to_lose[write], report.pairs) == (0, 5)
        assert (data.raw(server.direct_url), unfinished(server.direct_url)) == (data.raw(source), [])


@pytest.mark.long
def test_the_deletion_of_a_raw_marker_is_not_resent_over_the_marker_of_the_next_run(data, folder, monkeypatch):
    backup(data.filled(txn=0, raw=5), folder, kind="raw")
    with lossy_server(monkeypatch) as server, pytikv.RawClient.connect(server.direct_url) as kv:
        markers, get = {}, pytikv.RawClient.get

        def begin_another_run_before_the_retry(client, key):
            if key in markers and not server.to_lose["delete"]:
                kv.put(key, markers[key].replace(b'"run":"', b'"run":"next'))
            elif (value := get(client, key)) is not None:
                markers[key] = value
            return get(client, key)

        monkeypatch.setattr(pytikv.RawClient, "get", begin_another_run_before_the_retry)
        server.to_lose["delete"] = 1
        with pytest.raises(TakenOver):
            restore(folder, f"{server.url}&retry_lost_writes=true")
        [(_, marker)] = kv.scan_prefix(MARKER_PREFIX)
        assert b'"run":"next' in marker


@pytest.mark.long
@pytest.mark.parametrize("how", ["restore", "copy"])
def test_transactional_pairs_arrive_although_commits_lose_their_responses(data, folder, monkeypatch, how):
    source = data.filled(txn=5, raw=0)
    with lossy_server(monkeypatch, "2") as server:

        def lose_the_next_response(_report):
            server.to_lose["KvPrewrite"] = 1

        server.to_lose["KvPrewrite"] = 2
        transfer(how, source, server.url, folder, kind="txn", on_progress=lose_the_next_response)
        assert (data.txn(server.direct_url), unfinished(server.direct_url)) == (data.txn(source), [])


@pytest.mark.long
@pytest.mark.usefixtures("no_waits")
def test_a_follower_goes_on_after_lost_responses(data, monkeypatch):
    source = data.filled(txn=5, raw=0)
    with lossy_server(monkeypatch, "2") as server:
        with running(copy, source, server.url, kind="txn") as follower:
            for number in range(3):
                data.put(source, {b"later": b"%d" % number})
                server.to_lose["KvPrewrite"] = 1
                follower.catch_up()
                follower.catch_up()
                assert not server.to_lose["KvPrewrite"]
        copy(source, server.url, kind="txn", follow=at_once())
        assert (data.txn(server.direct_url), unfinished(server.direct_url)) == (data.txn(source), [])
