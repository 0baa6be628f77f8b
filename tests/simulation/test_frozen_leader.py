"""A leader's process freezes, and every call gives up before `rpc_timeout`."""

import contextlib

import pytest

from pytikv import AsyncRawClient, TikvError
from tests.simulation.cluster_simulation import ClusterRawRun
from tests.simulation.raw_simulation import RawOptions

CANCELLED, TIMED_OUT = 0.1, 1.0
"""Seconds until a call is cancelled: before and after its timeout."""
CALLS = {
    "get": lambda client: client.get(b"a"),
    "put": lambda client: client.put(b"a", b"1"),
    "add": lambda client: client.add(b"a", b"1"),
    "batch_get": lambda client: client.batch_get([b"a", b"b"]),
}


@pytest.mark.parametrize(
    ("name", "is_connected", "cancel_after"),
    [
        ("get", True, CANCELLED),
        ("get", False, TIMED_OUT),
        ("put", True, TIMED_OUT),
        ("put", False, CANCELLED),
        ("add", True, CANCELLED),
        ("add", False, TIMED_OUT),
        ("batch_get", True, TIMED_OUT),
        ("batch_get", False, CANCELLED),
    ],
)
def test_clients_with_short_timeouts_find_the_next_leader(name: str, is_connected: bool, cancel_after: float) -> None:
    call, outages = CALLS[name], []

    class Run(ClusterRawRun):
        async def _main(self) -> None:
            here = self.world.process("main")
            self.start_servers()
            await here.sleep(3.0)
            options = {"api_version": 1, "atomic": True, "timeout": 0.2}
            client = await AsyncRawClient._open(here, f"tikv://{self.pd_address}", options)
            await call(client)
            ((leader, _),) = self.cluster.leaders()
            if not is_connected:
                self.world.network.break_connections("main")
                await here.sleep(0.1)
            self.world.pause(leader.rt.name)
            began = here.now()
            while here.now() - began < 60:
                with contextlib.suppress(TikvError, TimeoutError):
                    await here.with_deadline(call(client), here.now() + cancel_after)
                    break
            outages.append(here.now() - began)
            await client.close()

    assert Run(0, RawOptions()).play() is None
    assert outages[0] < 3.0
