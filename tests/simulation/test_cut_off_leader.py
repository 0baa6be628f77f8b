"""A leader is cut off from its peers, so it accepts a compare-and-swap that it can never commit."""

import pytest

from pytikv import AsyncRawClient, DeadlineExceeded, Outcome, TikvError
from tests.simulation.cluster_simulation import ClusterRawRun
from tests.simulation.raw_simulation import RawOptions

RPC_TIMEOUT_S = 5.0


@pytest.mark.parametrize("seed", range(4))
def test_an_increment_at_a_cut_off_leader_ends_as_undetermined(seed):
    seen = {}

    class Run(ClusterRawRun):
        async def _main(self) -> None:
            here = self.world.process("main")
            self.start_servers()
            await here.sleep(3.0)
            await self.cluster.settle(here)
            options = {"api_version": 1, "timeout": 60, "rpc_timeout": RPC_TIMEOUT_S}
            client = await AsyncRawClient._open(here, f"tikv://{self.pd_address}", options)
            await client.increment(b"a")
            ((leader, _),) = self.cluster.leaders()
            peers = [name for name in self.cluster.stores if name != leader.rt.name]
            self.world.network.partition([leader.rt.name], peers)
            began = here.now()
            try:
                seen["result"] = await client.increment(b"a", 10)
            except TikvError as error:
                seen["result"] = error
            seen["seconds"] = here.now() - began
            seen["next"] = await client.increment(b"a")
            await client.close()

    assert Run(seed, RawOptions()).play() is None
    error = seen["result"]
    assert isinstance(error, DeadlineExceeded)
    assert error.outcome is Outcome.UNDETERMINED
    assert "PD names another leader" in str(error)
    assert RPC_TIMEOUT_S <= seen["seconds"] < RPC_TIMEOUT_S + 2
    # The swap was not sent to the new leader.
    assert seen["next"] == 2
