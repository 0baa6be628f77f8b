"""`keyspace ls` and `keyspace create`."""

import datetime
import uuid

import pytest

import pytikv
from pytikv.client import keyspaces
from pytikv.cluster.certificates import certificate_files, write_certificates
from pytikv.errors import Outcome
from pytikv.server.pd.errors import PdError
from tests.support.command_line import on_disk
from tests.support.older_tikv import KEYSPACES
from tests.support.places import EMBEDDED
from tests.support.serving import Serving


@pytest.fixture
def name():
    """Tests on real TiKV share a cluster."""
    return f"shop-{uuid.uuid4().hex[:8]}"


@pytest.mark.parametrize("kind", [pytest.param("embedded", marks=EMBEDDED), "served v2"])
@pytest.mark.needs(KEYSPACES)
def test_a_new_keyspace_is_listed_and_has_its_own_keys(run, new_place, kind, name):
    place = new_place(kind)
    env = {"PYTIKV_URL": place.url}
    created = run("keyspace", "create", name, env=env)
    assert (created.code, created.err) == (0, "")
    with pytikv.RawClient.connect(created.out.strip()) as new, place.connect_raw() as old:
        new.put(b"k", b"v")
        assert (new.config.keyspace, old.get(b"k")) == (name, None)

    default, *others = run("keyspace", "ls", "--json", env=env).json_lines()
    (listed,) = (one for one in others if one["name"] == name)
    assert (default["name"], default["id"], listed["state"]) == ("DEFAULT", 0, "enabled")
    assert datetime.datetime.fromisoformat(listed["created_at"]).year >= 2025

    again = run("keyspace", "create", name, env=env)
    assert (again.code, again.out) == (1, "")
    assert "--exist-ok" in again.err
    accepted = run("keyspace", "create", name, "--exist-ok", "--json", env=env).json()
    assert accepted == listed | {"url": created.out.strip(), "is_new": False}


@pytest.mark.needs(KEYSPACES)
def test_the_keyspace_of_the_url_need_not_exist(run, new_place, name):
    url = "/".join([*new_place("served v2").url.split("/")[:3], name])
    with pytest.raises(pytikv.ConfigError, match="pytikv keyspace create"):
        pytikv.RawClient.connect(url)
    assert run("keyspace", "create", name, "--url", url).out == f"{url}\n"
    assert f"\n{name}\t" in run("keyspace", "ls", "--url", url).out


@pytest.mark.needs(KEYSPACES)
def test_all_pages_are_listed(new_place, monkeypatch, name):
    url = new_place("served v2").url
    for number in range(2):
        keyspaces.create_keyspace(url, f"{name}-{number}")
    whole = keyspaces.list_keyspaces(url)
    monkeypatch.setattr(keyspaces, "_PAGE", 2)
    assert keyspaces.list_keyspaces(url) == whole
    assert [one.name for one in whole[-2:]] == [f"{name}-0", f"{name}-1"]


@pytest.mark.needs(KEYSPACES)
def test_a_wrong_name_is_refused(new_place):
    url = new_place("served v2").url
    before = keyspaces.list_keyspaces(url)
    for wrong in ("", "a b", "id/0", "..", "DEFAULT?x", "é", "a\r\nb", "\udcff"):
        with pytest.raises(pytikv.InvalidArgument, match="letters, digits"):
            keyspaces.create_keyspace(url, wrong)
    assert keyspaces.list_keyspaces(url) == before


@pytest.mark.parametrize("kind", [pytest.param("embedded v1", marks=EMBEDDED), "served v1"])
def test_api_v1_has_no_keyspaces(run, new_place, kind):
    done = run("keyspace", "create", "shop", "--url", new_place(kind).url)
    assert (done.code, done.out) == (1, "")
    assert done.err.startswith("error: keyspaces need API v2")


@on_disk
def test_listing_creates_no_embedded_store(run, tmp_path):
    assert run("keyspace", "ls").code == 2
    assert list(tmp_path.iterdir()) == []


@pytest.mark.own_server("our server with certificates")
def test_with_tls(tmp_path):
    write_certificates(str(tmp_path))
    files = certificate_files(str(tmp_path))
    with Serving("2", tls=pytikv.TLS(**files)) as server:
        url = f"{server.url}?ca={files['ca']}&cert={files['cert']}&key={files['key']}"
        created, is_new = keyspaces.create_keyspace(url, "shop")
        assert is_new
        assert keyspaces.list_keyspaces(url)[1:] == [created]


@pytest.mark.own_server("makes our PD fail")
def test_a_failure_of_pd_leaves_the_outcome_open(new_place, monkeypatch):
    def fail(name, config=None):
        raise PdError("the regions were not split in time")

    place = new_place("served v2")
    monkeypatch.setattr(place.server.server.pd, "create_keyspace", fail)
    with pytest.raises(pytikv.ServerError, match="not split in time") as caught:
        keyspaces.create_keyspace(place.url, "shop")
    assert caught.value.outcome is Outcome.UNDETERMINED
