"""PD splits regions at the borders of keyspaces, with any API version."""

import json
import urllib.request

import pytest

from tests.support.older_tikv import KEYSPACES
from tests.support.serving import Serving

FIRST_BORDERS = {"", "7200000000000000FB", "7200000100000000FB", "7800000000000000FB", "7800000100000000FB"}
SECOND_KEYSPACE = {"7200000200000000FB", "7800000200000000FB"}


def ask(url, path, body=None):
    address = url.removeprefix("tikv://").partition("/")[0]
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{address}/pd/api/{path}", data, timeout=10) as response:
        return json.load(response)


def borders_of(shown):
    return {region["start_key"] for region in shown["regions"]}


@pytest.mark.needs(KEYSPACES)
def test_a_new_store_with_api_v1_has_five_regions(new_place):
    place = new_place("served v1", unsplit=True)
    assert borders_of(ask(place.url, "v1/regions")) == FIRST_BORDERS


def test_a_new_keyspace_gets_its_own_regions_and_keeps_them(tmp_path):
    with Serving("2", path=str(tmp_path)) as server:
        ask(server.url, "v2/keyspaces", {"name": "second"})
        before = ask(server.url, "v1/regions")
    assert borders_of(before) == FIRST_BORDERS | SECOND_KEYSPACE
    with Serving("2", path=str(tmp_path)) as server:
        after = ask(server.url, "v1/regions")
    assert [region["id"] for region in after["regions"]] == [region["id"] for region in before["regions"]]
