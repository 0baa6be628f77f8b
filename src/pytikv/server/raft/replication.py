"""How a leader appends entries, sends them and commits them.

Source: etcd-io/raft raft.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.server.raft.messages import Entry, Message, MessageKind
from pytikv.server.raft.progress import Progress, ProgressState
from pytikv.server.raft.reads import release_early_reads
from pytikv.server.raft.state import Raft, send


def append_entries(raft: Raft, entries: Sequence[Entry]) -> None:
    """Append proposed entries in the present term."""
    first = raft.log.last_index() + 1
    raft.log.append([Entry(raft.term, first + i, entry.data, entry.kind) for i, entry in enumerate(entries)])
    # The leader counts its own copy once the entries are on its disk.
    send(raft, Message(MessageKind.APPEND_RESPONSE, to=raft.id, index=raft.log.last_index()))


def broadcast_append(raft: Raft) -> None:
    """Send every member the entries that it lacks."""
    for member in raft.members.progress:
        if member != raft.id:
            send_append(raft, member)


def send_append(raft: Raft, to: int, *, even_if_empty: bool = True) -> bool:
    """Send one append or snapshot to `to`, if allowed. Return whether a message was sent.

    An empty append carries the commit index.
    """
    progress = raft.members.progress[to]
    if progress.is_blocked():
        return False
    log = raft.log
    previous = progress.next - 1
    term = log.term(previous)
    if term is None:
        return _send_snapshot(raft, to, progress)
    entries: list[Entry] = []
    # Empty appends are sent even if the window is full. If everything in it was lost, only their responses can free it.
    if progress.state is not ProgressState.REPLICATE or not progress.is_full():
        entries = log.entries(progress.next, log.last_index() + 1, raft.settings.max_message_size)
    if not entries and not even_if_empty:
        return False
    kind = MessageKind.APPEND
    send(raft, Message(kind, to, log_term=term, index=previous, commit=log.committed, entries=entries))
    progress.sent(len(entries), log.committed)
    return True


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    if not progress.is_active:
        return False
    snapshot = raft.log.waiting_snapshot or raft.log.storage.snapshot()
    if snapshot is None:
        return False
    progress.become_snapshot(snapshot.index)
    send(raft, Message(MessageKind.SNAPSHOT, to, snapshot=snapshot))
    return True


def maybe_commit(raft: Raft) -> bool:
    """Commit what a majority has stored, if the last of those entries is of the present term.

    Return whether anything changed.
    An entry of an older term is committed only together with an entry of the present term. Even if a majority has the
    older entry, a later leader may still replace it (Raft thesis, 3.6.2).
    """
    index = raft.members.committed()
    if index > raft.log.committed and raft.log.term(index) == raft.term:
        raft.log.commit_to(index)
        return True
    return False


def handle_append_response(raft: Raft, message: Message, progress: Progress) -> None:
    """Handle a member's response to an append or a snapshot, and send what the member needs next."""
    progress.is_active = True
    if message.rejected:
        _handle_rejection(raft, message, progress)
        return
    sender, index = message.sender, message.index
    recovers = progress.match == index and progress.state is ProgressState.PROBE
    if not progress.acknowledge(index) and not recovers:
        return
    is_past_snapshot = progress.state is ProgressState.SNAPSHOT and progress.match + 1 >= raft.log.first_index()
    if progress.state is ProgressState.PROBE or is_past_snapshot:
        progress.become_replicate()
    if maybe_commit(raft):
        release_early_reads(raft)
        broadcast_append(raft)
    elif sender != raft.id and progress.can_raise_commit(raft.log.committed):
        send_append(raft, sender)
    if sender != raft.id:
        while send_append(raft, sender, even_if_empty=False):
            pass
    if sender == raft.transferee and progress.match == raft.log.last_index():
        send(raft, Message(MessageKind.TIMEOUT_NOW, sender))


def _handle_rejection(raft: Raft, message: Message, progress: Progress) -> None:
    """Go back to where the logs may match. The hint has the member's term there, which allows skipping whole terms."""
    hint = message.hint
    if message.log_term:
        hint, _ = raft.log.find_agreement(hint, message.log_term)
    if progress.reject(message.index, hint):
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        send_append(raft, message.sender)
