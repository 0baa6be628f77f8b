"""A command writes at most once, unless repeating its write is safe."""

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


@pytest.mark.parametrize(("query", "code", "left"), [("", 0, 0), ("&retry_lost_writes=false", UNDETERMINED, 1)])
def test_an_import_resends_a_batch_unless_the_url_forbids_it(run, server, query, code, left):
    server.to_lose["batch_put"] = 2
    done = run("import", "-", "--format", "csv", "--url", server.url + query, stdin="key,value\na,1\nb,2\n")
    assert (done.code, server.to_lose["batch_put"]) == (code, left)
    with pytikv.RawClient.connect(server.direct_url) as kv:
        assert dict(kv.scan()) == {b"a": b"1", b"b": b"2"}
