"""The user token of a client: when its provider is called, and how the token reaches the servers.

`connect(url, token_provider=callable)`: the callable returns the current token as a string, or a pair of the token and
the Unix time of its end. Asyncio clients also accept a coroutine function and call a plain function in a thread.
Blocking clients call the provider in the calling thread, so it should be quick.

    no token, or it has expired     calls wait for the provider, up to their deadline
    it expires soon                 the provider is called in the background; calls use the present token
    otherwise                       one comparison of times

"Soon" is the last quarter of the token's life, at most `_MARGIN_S`. A token without an end is requested again every
`_RECHECK_S`, so that a changed file is noticed. The provider runs once at a time. After a failure the provider is
called again after `_RETRY_S`. While the present token is valid, failures are only logged; after that, calls raise
ConfigError with the failure as `__cause__`. Lifetimes use the runtime's clock, so a change of the wall clock has no
effect.

The channels of a `ConnectionPool` with tokens send `authorization: Bearer ...` with every new stream: unary calls,
BatchCommands, timestamps. After a change of the token, long-lived streams are reopened at their next use, and
running requests finish on the old streams. `pytikv.context(user_token=...)` around a call has precedence.

The token is a `Secret` and never appears in logs, reprs or messages. Without TLS, a pool with tokens connects only to
loopback addresses, unless `token_without_tls` is set. If a server refuses the token (UNAUTHENTICATED), the call fails,
and the provider is not called again for that.
"""

import inspect
import logging
import math
from collections.abc import Awaitable, Callable
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.context import Secret, bearer, check_token
from pytikv.calls.current import forget_ambient
from pytikv.errors import ConfigError, DeadlineExceeded, InvalidArgument
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.wire.channel import Metadata

_MARGIN_S: Final = 60.0
_RECHECK_S: Final = 60.0
_RETRY_S: Final = 1.0
_PROVIDER_TIMEOUT_S: Final = 30.0

logger: Final = logging.getLogger("pytikv")

Provider = Callable[[], "str | tuple[str, float] | Awaitable[str | tuple[str, float]]"]


class TokenSource:
    """The current token of one client. Safe for threads and tasks."""

    def __init__(self, rt: Runtime, provider: Provider) -> None:
        self._rt = rt
        self._provider = provider
        self._lock = mutex()
        self._asking: SharedFuture[None] | None = None
        self._ask_at = -math.inf
        self._ends_at = -math.inf
        self._failure: Exception | None = None
        self.metadata: Metadata = ()
        """The headers of streams, with the last token."""

    async def ready(self, deadline: float) -> None:
        """Wait until `metadata` has a valid token.

        Raises ConfigError if the provider fails, and DeadlineExceeded if it takes longer than `deadline`.
        """
        now = self._rt.now()
        if now < self._ask_at and now < self._ends_at:
            return
        asking, leads = self._enter(now)
        if asking is not None and leads:
            if self._rt.exclusive_connections:
                await self._ask(asking)
            else:
                self._spawn(asking)
        if now < self._ends_at:
            return
        if asking is not None:
            try:
                await self._rt.wait(asking, deadline)
            except TimeoutError:
                pass_interrupt()
                raise DeadlineExceeded("token_provider did not return a token in time") from None
        if self._failure is not None:
            raise ConfigError(_text(self._failure)) from self._failure

    def _enter(self, now: float) -> tuple[SharedFuture[None] | None, bool]:
        """Return the running request to the provider, and whether the caller must run the request.

        None if none is due.
        """
        with self._lock:
            if self._asking is not None:
                return self._asking, False
            if now < self._ask_at:
                return None, False
            self._asking = SharedFuture()
            return self._asking, True

    def _spawn(self, asking: SharedFuture[None]) -> None:
        work = self._ask(asking)
        try:
            self._rt.spawn(work, name="ask for the user token")
        except BaseException:
            work.close()
            with self._lock:
                self._asking = None
            asking.set_result(None)
            raise

    async def _ask(self, asking: SharedFuture[None]) -> None:
        """Call the provider and note the result. Always sets `asking` at the end."""
        failure: Exception | None = ConfigError("token_provider was cancelled")
        try:
            if self._rt.exclusive_connections:
                answer = await self._call()
            else:
                # The token is for all calls, so the settings of the current call must not apply.
                forget_ambient()
                answer = await self._rt.with_deadline(self._call(), self._rt.now() + _PROVIDER_TIMEOUT_S)
            self._take(answer)
            failure = None
        except Exception as error:
            pass_interrupt()
            failure = error
            left_s = self._ends_at - self._rt.now()
            if left_s > 0:
                logger.warning("%s; the present token is valid for %.0f s more", _text(error), left_s)
        finally:
            with self._lock:
                self._failure = failure
                if failure is not None:
                    self._ask_at = self._rt.now() + _RETRY_S
                self._asking = None
            asking.set_result(None)

    async def _call(self) -> Any:
        provider: Callable[[], Any] = self._provider
        if inspect.iscoroutinefunction(provider):
            answer = provider()
        else:
            answer = await self._rt.run_blocking(provider)
        if not inspect.isawaitable(answer):
            return answer
        if self._rt.exclusive_connections:
            if inspect.iscoroutine(answer):
                answer.close()
            raise InvalidArgument("only asyncio clients accept a coroutine function")
        return await answer

    def _take(self, answer: Any) -> None:
        now = self._rt.now()
        token, life_s = _read(answer, self._rt.time())
        self.metadata = (bearer(token),)
        self._ends_at = now + life_s
        self._ask_at = now + _RECHECK_S if life_s == math.inf else self._ends_at - min(_MARGIN_S, life_s / 4)


def _read(answer: Any, wall_s: float) -> tuple[Secret[str], float]:
    """Return a provider's token and its remaining life. Raises InvalidArgument, which does not contain the token."""
    if not isinstance(answer, tuple):
        return check_token(answer), math.inf
    if len(answer) != 2 or isinstance(answer[1], bool) or not isinstance(answer[1], int | float):
        raise InvalidArgument("it must return a token, or a pair of the token and the Unix time of its end")
    life_s = answer[1] - wall_s
    if not life_s > 0:
        raise InvalidArgument("the returned token has already expired")
    return check_token(answer[0]), life_s


def _text(error: Exception) -> str:
    # The text of other exceptions may contain secrets.
    said = f": {error}" if isinstance(error, InvalidArgument | ConfigError) else ""
    return f"token_provider returned no token ({type(error).__name__}){said}"
