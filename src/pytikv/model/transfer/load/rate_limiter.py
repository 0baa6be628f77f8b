"""Rate limiting for a load or an export that runs its steps one after another, without a job."""

from pytikv.jobs.dispatch import TokenBucket
from pytikv.rt.interface import Runtime


class RateLimiter:
    """Call `wait` before each step, and `spend` after it. `rate` is in rows per second, and None is no limit."""

    def __init__(self, rt: Runtime, rate: float | None) -> None:
        self._rt = rt
        self._bucket = TokenBucket(rate, rt.now())
        self.is_limited = rate is not None
        self.allowance: int | None = None
        """How many rows the current step may process, or None if there is no limit."""

    async def wait(self) -> None:
        """Wait until the next step may begin."""
        if (seconds := self._bucket.free_at - self._rt.now()) > 0:
            await self._rt.sleep(seconds)
        self.allowance = self._bucket.grant(self._rt.now())

    def spend(self, rows: int) -> None:
        """Charge the `rows` that the step has processed against the rate."""
        self._bucket.settle(self.allowance, rows)
