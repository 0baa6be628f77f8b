"""Replaces queued commands that have the same *partners* by one batch command, when their stream is flushed.

This happens below deadlines, cancellation and retries. Each *member* of a batch keeps its own entry among the pending
commands, and gets the response that its own command would have got. No command waits for a partner, and the writes of
a key leave in the order in which they were queued.

This module only keeps the books. `client.requests.shared_requests` knows the messages.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.wire.errors import RpcError
from pytikv.wire.progress import Leeway

_LONG_QUEUE: Final = 24
"""Among so many commands, a mere pair has met by chance, and joining it costs more than it saves."""


class Batch(NamedTuple):
    """A command that does the work of several."""

    slot: int
    request: bytes
    split: Callable[[bytes], Sequence[bytes | None]]
    """Returns the response for each member. None: the batch has had no effect on it, so it must be sent alone."""


type Join = Callable[[bytes, Sequence[bytes], Sequence[Any]], Batch]
"""Makes a batch from the request with the latest deadline, and the keys and values of all members."""

type Kind = tuple[Join, Hashable]
"""How a command is joined, and those of its options that all members of a batch have in common."""

type Partners = tuple[Kind, bytes, bytes, bytes | None]
"""A command's kind, its context without time limit and trace, its key, and the value that it writes, if any."""

type Queued = tuple[bytes, bytes]
"""A command that is not sent yet: the bytes before its request, and the request."""


class Commands(Protocol):
    """What this module needs of a `BatchStream`, which imports it."""

    queued: dict[bytes, Queued]
    pending: dict[bytes, Any]
    batches: int

    def submit(self, slot: int, request: bytes, future: Any, deadline: float, leeway: Leeway = None) -> bytes: ...

    def send_alone(self, ident: bytes, command: Queued) -> None: ...

    def fail(self, ident: bytes, error: RpcError) -> None: ...


class _Members:
    """Takes the place of the future for a batch."""

    __slots__ = ("_commands", "_split", "_stream")

    def __init__(self, stream: Commands, batch: Batch, commands: Mapping[bytes, Queued]) -> None:
        self._stream = stream
        self._split = batch.split
        self._commands = commands
        stream.batches += 1

    def done(self) -> bool:
        return False

    def set_result(self, data: bytes, /) -> None:
        self._stream.batches -= 1
        pending = self._stream.pending
        for ident, response in zip(self._commands, self._split(data), strict=True):
            # The member's caller may have been cancelled, or have run out of time.
            if ident not in pending:
                continue
            if response is None:
                self._stream.send_alone(ident, self._commands[ident])
                continue
            future = pending.pop(ident)[0]
            if not future.done():
                future.set_result(response)

    def set_exception(self, error: RpcError, /) -> None:
        self._stream.batches -= 1
        for ident in self._commands:
            self._stream.fail(ident, error)


def grouped(idents: Iterable[bytes], partners: Mapping[bytes, Partners]) -> list[list[bytes]]:
    """Divide commands into those that are sent as one. Each group has the position of its first command."""
    groups: dict[Hashable, list[bytes]] = {}
    written: set[bytes] = set()
    barriers = 0
    for ident in idents:
        if ident not in partners:
            # Such a command may write any key, so no later write may move ahead of it.
            barriers += 1
            groups[ident] = [ident]
            continue
        kind, context, key, value = partners[ident]
        if value is None:
            groups.setdefault((kind, context), []).append(ident)
        elif key in written:
            groups[ident] = [ident]
        else:
            written.add(key)
            groups.setdefault((kind, context, barriers), []).append(ident)
    return list(groups.values())


def share(stream: Commands, partners: Mapping[bytes, Partners]) -> None:
    """Replace the queued commands by batches where possible. `partners` has the ids of those that may share."""
    queued, pending = stream.queued, stream.pending
    groups = grouped(queued, partners)
    least = 2 if len(queued) < _LONG_QUEUE else 3
    if max(map(len, groups), default=0) < least:
        return
    stream.queued = {}
    for idents in groups:
        commands = {ident: queued[ident] for ident in idents}
        if len(idents) < least:
            stream.queued |= commands
            continue
        kinds, _, keys, values = zip(*map(partners.__getitem__, idents), strict=True)
        deadlines = [pending[ident][2] for ident in idents]
        latest = idents[deadlines.index(max(deadlines))]
        join = kinds[0][0]
        batch = join(queued[latest][1], keys, values)
        _, _, deadline, leeway = pending[latest]
        stream.submit(batch.slot, batch.request, _Members(stream, batch, commands), deadline, leeway)
