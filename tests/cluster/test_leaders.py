"""Leaders that PD does not know are found by asking the stores."""

import socket
from types import SimpleNamespace

import pytest

from pytikv.cluster.report import Pages, add_leaders
from pytikv.testing import ServerProcess


@pytest.mark.long
def test_a_silent_store_does_not_hide_the_leader():
    with ServerProcess() as server, socket.create_server(("127.0.0.1", 0)) as silent:
        region = Pages().pd([server.pd_address], "regions")["regions"][0]
        store = Pages().pd([server.pd_address], "stores")["stores"][0]["store"]
        leader = region.pop("leader")
        region["peers"].append({"id": 901, "store_id": 900})
        addresses = {"good": store["address"], "silent": f"127.0.0.1:{silent.getsockname()[1]}"}
        stores = [SimpleNamespace(name=name, direct=address, state="running") for name, address in addresses.items()]

        add_leaders([region], SimpleNamespace(stores=stores, certificates=""), {"good": store["id"], "silent": 900})

    assert region.get("leader") == {"id": leader["id"], "store_id": store["id"]}
