"""A command writes at most once, unless repeating its write is safe."""

import time

import pytest

import pytikv
from pytikv.tools.cli.failures import UNDETERMINED
from tests.support.lost_responses import lossy_server

pytestmark = [pytest.mark.long, pytest.mark.own_server("the server loses responses")]


@pytest.fixture
def server(monkeypatch):
    with lossy_server(monkeypatch) as server:
        yield server


@pytest.mark.parametrize(("write", "words"), [("put", ["put", "k", "v"]), ("batch_delete", ["delete", "k"])])
def test_a_write_is_not_resent(run, server, write, words):
    server.to_lose[write] = 2
    done = run(*words, "--url", server.url)
    assert (done.code, server.to_lose[write]) == (UNDETERMINED, 1)


def import_with_a_lost_response(run, server, monkeypatch, meanwhile, rows="key,value\na,1\nb,2\n"):
    """Call `meanwhile` with another client after the lost response, and return the command's result."""
    batch_put = pytikv.RawClient.batch_put

    def put_and_interfere(client, batch):
        try:
            batch_put(client, batch)
        finally:
            with pytikv.RawClient.connect(server.direct_url) as kv:
                meanwhile(kv)

    monkeypatch.setattr(pytikv.RawClient, "batch_put", put_and_interfere)
    server.to_lose["batch_put"] = 2
    done = run("import", "-", "--format", "csv", "--url", server.url, stdin=rows)
    assert server.to_lose["batch_put"] == 1, "the batch is sent once"
    return done


def stored(server):
    with pytikv.RawClient.connect(server.direct_url) as kv:
        return dict(kv.scan())


@pytest.mark.parametrize("missing", [[], [b"b"], [b"a", b"b"]])
def test_an_import_adds_what_is_missing_after_a_lost_response(run, server, monkeypatch, missing):
    server.to_lose["compare_and_swap"] = 1
    done = import_with_a_lost_response(run, server, monkeypatch, lambda kv: kv.batch_delete(missing))
    assert (done.code, stored(server)) == (0, {b"a": b"1", b"b": b"2"})


def test_an_import_does_not_undo_a_write_after_its_lost_response(run, server, monkeypatch):
    done = import_with_a_lost_response(run, server, monkeypatch, lambda kv: kv.increment(b"b", 5))
    assert (done.code, stored(server)) == (UNDETERMINED, {b"a": b"1", b"b": b"7"})
    assert "its key b'b' has another value" in done.err
    assert "--skip 0" in done.err


@pytest.mark.parametrize(
    ("ttl", "meanwhile", "code"),
    [
        (5000, lambda kv: None, 0),
        (5000, lambda kv: kv.delete(b"a"), 0),
        (5000, lambda kv: kv.put(b"a", b"1"), UNDETERMINED),
        (5000, lambda kv: kv.put(b"a", b"1", ttl=900), UNDETERMINED),
        (None, lambda kv: kv.put(b"a", b"1", ttl=900), UNDETERMINED),
    ],
)
def test_an_import_compares_expiry_times_after_a_lost_response(run, monkeypatch, ttl, meanwhile, code):
    rows = f"key,value,key_expires\na,1,{int(time.time()) + ttl if ttl else ''}\n"
    with lossy_server(monkeypatch, "2") as server, pytikv.RawClient.connect(server.direct_url) as kv:
        assert import_with_a_lost_response(run, server, monkeypatch, meanwhile, rows).code == code
        assert ((kv.get_ttl(b"a") or 0) > 4000) is (code == 0)
