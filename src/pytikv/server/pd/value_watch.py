"""A stream that follows the changes of `MetaValues`. Each service that offers a watch has its own messages."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import Final

from pytikv.rt.interface import Runtime, Task
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import Change, Compacted, is_in_range
from pytikv.wire.errors import Status
from pytikv.wire.server import ServerStream, StreamHandler

_MAX_UNREAD: Final = 16 << 20


class ValueWatch(StreamHandler):
    """Sends the changes of a key or a range until the client or the server ends the call."""

    def __init__(self, rt: Runtime, pd: PdServer, stream: ServerStream) -> None:
        self._rt = rt
        self._pd = pd
        self._stream = stream
        self._task: Task[None] | None = None

    @abstractmethod
    def start(self, message: bytes) -> tuple[bytes, bytes, int]:
        """Decode the request. Return the key, the end of the range (b"": none) and the first revision (0: the next)."""

    @abstractmethod
    def answer(self, changes: Sequence[Change], revision: int) -> bytes:
        """Return the message for watched changes. `revision`: that of the last change of any key."""

    @abstractmethod
    def refusal(self, text: str, revision: int) -> bytes:
        """Return the message for a client that has missed changes."""

    def on_message(self, message: bytes) -> None:
        """Start to follow the changes. Later requests are ignored."""
        if self._task is None:
            self._task = self._rt.spawn(self._run(*self.start(message)), name="pd-watch")

    def on_cancel(self) -> None:
        """Stop following."""
        if self._task is not None:
            self._task.cancel()

    def on_shutdown(self) -> None:
        """End the call, after which clients connect again."""
        self.on_cancel()
        super().on_shutdown()

    async def _run(self, key: bytes, end: bytes, following: int) -> None:
        values, stream = self._pd.values, self._stream
        following = following or values.revision + 1
        while stream.waiting_bytes <= _MAX_UNREAD:
            changed, revision = values.next_change, values.revision
            try:
                changes = values.since(following) if following <= revision else []
            except Compacted:
                wanted = (
                    f"required watch revision: {following} is smaller than current compact/min revision {revision}."
                )
                stream.send(self.refusal(wanted, revision))
                stream.finish(Status.UNKNOWN, "etcdserver: mvcc: required revision has been compacted")
                return
            if changes:
                following = changes[-1].pair.mod_revision + 1
            watched = [change for change in changes if is_in_range(change.pair.key, key, end)]
            if watched:
                stream.send(self.answer(watched, following - 1))
            await self._rt.wait(changed, None)
        stream.finish(Status.RESOURCE_EXHAUSTED, "the client reads too slowly")
