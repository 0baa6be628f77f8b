"""What a leader does: it appends entries, sends them and commits them, and confirms reads.

Source: etcd-io/raft raft.go.
"""

from collections.abc import Sequence

from pytikv.server.raft.members import Progress, ProgressState, majority
from pytikv.server.raft.messages import NO_ID, Entry, Message, MessageKind, ReadState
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


# --- reads ------------------------------------------------------------------------------------------------------------
# Linearizable reads without a log entry.
#
# The leader records its commit index, sends heartbeats, and responds with that index once a majority has confirmed the
# leadership. A new leader may not know the latest commit index before it has committed an entry of its own term, so
# requests wait for that.
#
# Source: etcd-io/raft read_only.go; Raft thesis, 6.4.


def broadcast_heartbeat(raft: Raft) -> None:
    """Send every member a heartbeat. The responses confirm the waiting reads."""
    reads = raft.reads
    context = (reads.confirmed + len(reads.waiting)).to_bytes(8, "little") if reads.waiting else b""
    for member, progress in raft.members.progress.items():
        if member != raft.id:
            # A member cannot commit entries that it does not have.
            commit = min(progress.match, raft.log.committed)
            send(raft, Message(MessageKind.HEARTBEAT, member, commit=commit, context=context))
            progress.sent_commit = commit


def handle_read_index(raft: Raft, message: Message) -> None:
    """Handle a read request as the leader."""
    if has_committed_in_term(raft):
        _begin(raft, message)
    else:
        # Even a group of one must wait: after a crash, the commit index may be older than earlier responses.
        raft.early_reads.append(message)


def has_committed_in_term(raft: Raft) -> bool:
    """Return whether the last committed entry is from the present term."""
    return raft.log.term(raft.log.committed) == raft.term


def release_early_reads(raft: Raft) -> None:
    """Start the reads that waited for the first commit of the term."""
    if raft.early_reads and has_committed_in_term(raft):
        messages, raft.early_reads = raft.early_reads, []
        for message in messages:
            _begin(raft, message)


def _begin(raft: Raft, message: Message) -> None:
    if raft.settings.lease_reads or raft.members.voters == (raft.id,):
        _answer(raft, message, raft.log.committed)
        return
    reads = raft.reads
    reads.waiting.append((message, raft.log.committed))
    reads.acks[raft.id] = reads.confirmed + len(reads.waiting)
    broadcast_heartbeat(raft)


def confirm_reads(raft: Raft, member: int, context: bytes) -> None:
    """Record that `member` still follows, and respond to the reads that a majority has confirmed."""
    reads = raft.reads
    if raft.settings.lease_reads or not context:
        return
    reads.acks[member] = max(reads.acks.get(member, 0), int.from_bytes(context, "little"))
    count = majority([reads.acks.get(voter, 0) for voter in raft.members.voters]) - reads.confirmed
    if count > 0:
        confirmed, reads.waiting = reads.waiting[:count], reads.waiting[count:]
        reads.confirmed += count
        for message, index in confirmed:
            _answer(raft, message, index)


def _answer(raft: Raft, message: Message, index: int) -> None:
    if message.sender in (NO_ID, raft.id):
        raft.read_states.append(ReadState(index, message.context))
    else:
        send(raft, Message(MessageKind.READ_INDEX_RESPONSE, message.sender, index=index, context=message.context))
