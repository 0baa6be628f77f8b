"""Replaces queued commands that have the same *partners* by one batch command, when their stream is flushed.

This happens below deadlines, cancellation and retries. Each *member* of a batch keeps its own entry among the pending
commands, and gets the response that its own command would have got. No command waits for a partner.

This module only keeps the books. `client.requests.shared_requests` knows the messages.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from pytikv.wire.errors import RpcError
from pytikv.wire.progress import Leeway


class Batch(NamedTuple):
    """A command that does the work of several."""

    slot: int
    request: bytes
    members: Sequence[bytes]
    """The ids of the commands that it replaces."""
    split: Callable[[bytes], Sequence[bytes | None]]
    """Returns the response for each member. None: the batch has had no effect on it, so it must be sent alone."""


type Join = Callable[[Mapping[bytes, bytes]], Batch]
"""Makes a batch of requests, which are given by their ids. The first has the latest deadline."""

type Partners = tuple[Join, *tuple[Hashable, ...]]
"""Commands may share a batch if this value is equal."""

type Queued = tuple[bytes, bytes]
"""A command that is not sent yet: the bytes before its request, and the request."""


class Commands(Protocol):
    """What this module needs of a `BatchStream`, which imports it."""

    queued: dict[bytes, Queued]
    pending: dict[bytes, Any]

    def submit(self, slot: int, request: bytes, future: Any, deadline: float, leeway: Leeway = None) -> bytes: ...

    def queue_again(self, ident: bytes, command: Queued) -> None: ...

    def fail(self, ident: bytes, error: RpcError) -> None: ...


class _Members:
    """Takes the place of the future for a batch."""

    __slots__ = ("_commands", "_split", "_stream")

    def __init__(self, stream: Commands, batch: Batch) -> None:
        self._stream = stream
        self._split = batch.split
        self._commands = {ident: stream.queued.pop(ident) for ident in batch.members}

    def done(self) -> bool:
        return False

    def set_result(self, data: bytes, /) -> None:
        pending = self._stream.pending
        for ident, response in zip(self._commands, self._split(data), strict=True):
            # The member's caller may have been cancelled, or have run out of time.
            if ident not in pending:
                continue
            if response is None:
                self._stream.queue_again(ident, self._commands[ident])
                continue
            future = pending.pop(ident)[0]
            if not future.done():
                future.set_result(response)

    def set_exception(self, error: RpcError, /) -> None:
        for ident in self._commands:
            self._stream.fail(ident, error)


def share(stream: Commands, partners: Mapping[bytes, Partners]) -> None:
    """Replace the queued commands by batches where possible. `partners` has the ids of those that may share."""
    queued, pending = stream.queued, stream.pending
    groups: dict[Partners, list[bytes]] = {}
    for ident, key in partners.items():
        if ident in queued:
            groups.setdefault(key, []).append(ident)

    for key, idents in groups.items():
        if len(idents) == 1:
            continue
        latest = max(idents, key=lambda ident: pending[ident][2])
        join = key[0]
        batch = join({ident: queued[ident][1] for ident in (latest, *idents)})
        _, _, deadline, leeway = pending[latest]
        stream.submit(batch.slot, batch.request, _Members(stream, batch), deadline, leeway)
