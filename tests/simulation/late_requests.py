"""An interceptor that delays writes of simulated clients, some until after their sender has given up.

A store may execute a request whose sender lost the connection, even after the retry and everything that followed from
it. Transactions must survive this: a late prewrite must find the record that the end of its transaction left. Links of
the simulated network cannot cause this, because they keep the order of a connection.
"""

import contextlib
import random
from typing import Final

from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.wire.errors import ConnectionLost, RpcError

_MAX_DELAY_S: Final = 1.0


class LateRequests:
    """Delays a `share` of the writes. Half of them lose their connection in the meantime.

    `prewrite_share` is used for prewrites instead. Both can be changed at any time. While `has_slow_status` is set, the
    same share of the responses to CheckTxnStatus is delayed instead of the request, so that they are out of date.
    """

    def __init__(self, rt: Runtime, rng: random.Random, share: float) -> None:
        self._rt = rt
        self._rng = rng
        self.share = self.prewrite_share = share
        self.has_slow_status = False

    async def intercept(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        share = self.prewrite_share if rpc.name == "KvPrewrite" else self.share
        if not rpc.is_write or self._rng.random() >= share:
            return await proceed(rpc)
        delay_s = self._rng.uniform(0, _MAX_DELAY_S)
        if self.has_slow_status and rpc.name == "KvCheckTxnStatus":
            response = await proceed(rpc)
            await self._rt.sleep(min(delay_s, max(0.0, rpc.deadline - self._rt.now()) / 2))
            return response
        if self._rng.random() < 0.5:
            self._rt.spawn(self._deliver(rpc, proceed, delay_s), name="late request")
            await self._rt.sleep(self._rng.uniform(0, delay_s))
            raise ConnectionLost("the request is late")
        await self._rt.sleep(min(delay_s, (rpc.deadline - self._rt.now()) / 2))
        return await proceed(rpc)

    async def _deliver(self, rpc: RpcInfo, proceed: Proceed, delay_s: float) -> None:
        """Send a request whose response is ignored."""
        await self._rt.sleep(delay_s)
        deadline = self._rt.now() + _MAX_DELAY_S
        late = RpcInfo(rpc.name, rpc.address, is_write=True, deadline=deadline, request=rpc.request)
        with contextlib.suppress(TikvError, RpcError):
            await proceed(late)
