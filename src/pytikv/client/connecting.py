"""What `connect` of an asyncio client returns."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any


class Connecting[ClientT: AbstractAsyncContextManager[Any]](Coroutine[Any, Any, ClientT]):
    """A client that is about to connect. Await it, or use it in an `async with` statement, which closes the client.

    The object is a coroutine, so that it can also become a task.
    """

    __slots__ = ("_client", "_opening")

    def __init__(self, opening: Coroutine[Any, Any, ClientT]) -> None:
        self._opening = opening
        self._client: ClientT | None = None

    def __await__(self) -> Generator[Any, Any, ClientT]:
        return self._opening.__await__()

    async def __aenter__(self) -> ClientT:
        self._client = await self._opening
        return self._client

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._client is not None
        await self._client.__aexit__(kind, error, traceback)

    def send(self, value: Any) -> Any:
        """Continue the coroutine."""
        return self._opening.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._opening.throw(*error)

    def close(self) -> None:
        """End the coroutine."""
        self._opening.close()
