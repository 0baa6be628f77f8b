"""Run etcd's Raft test scripts and return each member's state after each command.

```
add-nodes 3 voters=(1,2,3) index=10
----

campaign 1
----

stabilize
----
```

A command is a line with arguments: `name`, `name=value` or `name=(value,value)`. `propose-conf-change` takes its change
from the line below it: `v4` adds a voter, `l4` a learner, `r4` removes a member, `u4` updates a member. What follows
`----`, up to the next empty line, is the output that etcd expects; it is ignored. So are lines that begin with `#`.

Commands: `add-nodes COUNT [voters=() learners=() index= content= prevote= checkquorum= read-only=safe|lease-based
inflight= max-committed-size-per-ready= disable-conf-change-validation= step-down-on-removal=]`, `campaign ID`,
`compact ID INDEX`, `deliver-msgs [ID...] [type=] [drop=()]`, `forget-leader ID`, `process-ready ID...`,
`propose ID DATA`, `propose-conf-change ID [v1=]`, `report-unreachable ID ID`, `send-snapshot ID ID`,
`set-randomized-election-timeout ID timeout=`, `stabilize [ID...]`, `tick-election ID`, `tick-heartbeat ID`,
`transfer-leadership from= to=`. `log-level`, `raft-log`, `raft-state` and `status` change nothing.

An election takes 3 ticks, a heartbeat 1. Joint consensus and asynchronous storage writes are not supported.

Sources: etcd-io/raft rafttest; cockroachdb/datadriven for the format.
"""

import contextlib
import dataclasses
import random
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.server.raft.errors import Compacted, RaftError
from pytikv.server.raft.log import MemoryLog
from pytikv.server.raft.messages import (
    NO_LIMIT,
    ConfChange,
    ConfChangeKind,
    ConfState,
    Entry,
    EntryKind,
    Message,
    MessageKind,
    Snapshot,
)
from pytikv.server.raft.node import RaftNode
from pytikv.server.raft.state import Settings
from pytikv.server.raft.step import ProposalDropped

__all__ = ["ScriptError", "run_script"]

_ARGUMENT: Final = re.compile(r"([^\s=]+)(=(\([^()]*\)|[^\s(]\S*|))?(?=\s|$)\s*")
_OUTPUT: Final = "----"


def run_script(text: str, *, seed: int = 0) -> list[dict[str, Any]]:
    """Run a script; return one dict for each command, with the members' states after it.

    `command` is its line, `error` says why the members refused the command (else None), and `nodes` has a dict for each
    member: `id`, `role` ("follower", "pre-candidate", "candidate" or "leader"), `term`, `vote`, `lead`, `commit`,
    `applied`, `voters`, `learners`, and `log`, the entries that it has stored, each with `term`, `index`, `type`
    ("normal" or "conf-change") and `data`. Election timeouts are drawn with `seed`.

    Raises ScriptError, which names the line, for what cannot be run.
    """
    environment = Environment(random.Random(seed).randrange)
    steps = []
    for number, line, command in _commands(text.splitlines()):
        error = None
        try:
            if command.input and command.name not in TAKE_INPUT:
                raise ScriptError(f"{command.name} takes no input: {command.input!r}")
            COMMANDS[command.name](environment, command)
        except Refused as refused:
            error = str(refused)
        except ProposalDropped:
            error = "raft proposal dropped"
        except (ScriptError, RaftError, ValueError) as cause:
            raise ScriptError(f"line {number}: {line}: {cause}") from cause
        steps.append({"command": line, "error": error, "nodes": environment.states()})
    return steps


def _commands(lines: list[str]) -> Iterator[tuple[int, str, Command]]:
    """Iterate over the commands, each with the number of its line and the line itself."""
    at = 0
    while at < len(lines):
        start, line = at + 1, lines[at].strip()
        at += 1
        if line == _OUTPUT:
            at = _after_output(lines, at)
        if not line or line.startswith(("#", _OUTPUT, "subtest")):
            continue
        while line.endswith("\\") and at < len(lines):
            line = f"{line[:-1]} {lines[at].strip()}"
            at += 1
        below = at
        while at < len(lines) and not _ends_input(lines[at]):
            at += 1
        yield start, line, _parse(start, line, "\n".join(lines[below:at]).strip())


def _ends_input(line: str) -> bool:
    line = line.strip()
    return not line or line.startswith(("#", _OUTPUT)) or line.split()[0] in COMMANDS


def _after_output(lines: list[str], at: int) -> int:
    """Return where expected output ends: at an empty line, or after two marks if it begins with a second mark."""
    if at < len(lines) and lines[at].strip() == _OUTPUT:
        at += 1
        while at < len(lines) and lines[at : at + 2] != [_OUTPUT, _OUTPUT]:
            at += 1
        return at + 2
    while at < len(lines) and lines[at].strip():
        at += 1
    return at


def _parse(number: int, line: str, below: str) -> Command:
    name, _, rest = line.partition(" ")
    if name not in COMMANDS:
        raise ScriptError(f"line {number}: {line}: unknown command {name}")
    args = []
    rest = rest.strip()
    while rest:
        match = _ARGUMENT.match(rest)
        if match is None:
            raise ScriptError(f"line {number}: {line}: cannot read {rest!r}")
        key, has_value, value = match.groups()
        values = value[1:-1].split(",") if value and value.startswith("(") else [value]
        args.append((key, [each.strip() for each in values] if has_value else []))
        rest = rest[match.end() :]
    return Command(name, args, below)


# --- raft script env --------------------------------------------------------------------------------------------------
# The members that a script controls, the messages between them, and the commands.
#
# Messages stay in one list, in the order they were sent, until they are delivered. The state machine takes a snapshot
# after every entry; a member that needs a snapshot gets the latest.
#
# Source: etcd-io/raft rafttest (InteractionEnv); its limits and defaults are kept.

_CONF_CHANGES: Final = {
    "v": ConfChangeKind.ADD_VOTER,
    "l": ConfChangeKind.ADD_LEARNER,
    "r": ConfChangeKind.REMOVE,
    "u": ConfChangeKind.UPDATE,
}
_MESSAGES: Final = {
    "MsgProp": MessageKind.PROPOSE,
    "MsgApp": MessageKind.APPEND,
    "MsgAppResp": MessageKind.APPEND_RESPONSE,
    "MsgVote": MessageKind.VOTE,
    "MsgVoteResp": MessageKind.VOTE_RESPONSE,
    "MsgSnap": MessageKind.SNAPSHOT,
    "MsgHeartbeat": MessageKind.HEARTBEAT,
    "MsgHeartbeatResp": MessageKind.HEARTBEAT_RESPONSE,
    "MsgTransferLeader": MessageKind.TRANSFER_LEADER,
    "MsgTimeoutNow": MessageKind.TIMEOUT_NOW,
    "MsgReadIndex": MessageKind.READ_INDEX,
    "MsgReadIndexResp": MessageKind.READ_INDEX_RESPONSE,
    "MsgPreVote": MessageKind.PRE_VOTE,
    "MsgPreVoteResp": MessageKind.PRE_VOTE_RESPONSE,
}
_MAX_ROUNDS: Final = 10_000
_FLAGS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}


class ScriptError(ValueError):
    """A script cannot run: a command or argument is unknown, wrong or not supported."""


class Refused(Exception):
    """The members refused a command. The script continues."""


@dataclasses.dataclass(frozen=True, slots=True)
class Command:
    """A command: its name, its arguments in order (with their values, if any) and the lines below it."""

    name: str
    args: Sequence[tuple[str, Sequence[str]]] = ()
    input: str = ""

    def plain(self, place: int) -> str:
        """Return the argument at `place`, which must have no value."""
        names = [name for name, values in self.args if not values]
        if place >= len(names):
            raise ScriptError(f"{self.name} needs another argument")
        return names[place]

    def numbers(self) -> list[int]:
        """Return all arguments without values, as numbers."""
        return [number(name) for name, values in self.args if not values]

    def value(self, name: str) -> str:
        """Return the value of a required argument."""
        for found, values in self.args:
            if found == name and values:
                return values[0]
        raise ScriptError(f"{self.name} needs {name}=...")


def number(text: str) -> int:
    """Convert `text` to a number."""
    if not text.isdecimal():
        raise ScriptError(f"{text!r} is not a number")
    return int(text)


def _flag(text: str) -> bool:
    if text.lower() not in _FLAGS:
        raise ScriptError(f"{text!r} is neither true nor false")
    return _FLAGS[text.lower()]


class _Member(MemoryLog):
    """A node with its log. `machine` is the snapshot that the state machine took after its last entry."""

    node: RaftNode

    def __init__(self, snapshot: Snapshot) -> None:
        super().__init__(snapshot)
        self.machine = snapshot

    def snapshot(self) -> Snapshot | None:
        return self.machine if self.machine.index else None

    def apply(self, entry: Entry) -> None:
        conf, data = self.machine.conf, entry.data
        if entry.kind is EntryKind.CONF_CHANGE:
            conf, data = self.node.apply_conf_change(_conf_change(entry.data.decode().rstrip())), b""
        self.machine = Snapshot(entry.index, entry.term, conf, self.machine.data + data)

    def state(self) -> dict[str, Any]:
        raft = self.node.raft
        conf = raft.members.conf_state()
        return {
            "id": raft.id,
            "role": raft.role.value,
            "term": raft.term,
            "vote": raft.vote,
            "lead": raft.leader,
            "commit": raft.log.committed,
            "applied": raft.log.applied,
            "voters": list(conf.voters),
            "learners": list(conf.learners),
            "log": [_describe(entry) for entry in self.log],
        }


def _describe(entry: Entry) -> dict[str, Any]:
    kind = "conf-change" if entry.kind is EntryKind.CONF_CHANGE else "normal"
    return {"term": entry.term, "index": entry.index, "type": kind, "data": entry.data.decode().rstrip(" ")}


class Environment:
    """The members and the messages between them. As in `cmd.Cmd`, `do_add_nodes` runs the command `add-nodes`."""

    def __init__(self, randbelow: Callable[[int], int]) -> None:
        self._randbelow = randbelow
        self._members: list[_Member] = []
        self._messages: list[Message] = []

    def states(self) -> list[dict[str, Any]]:
        """Return the state of every member."""
        return [member.state() for member in self._members]

    def _member(self, id: int) -> _Member:
        if not 0 < id <= len(self._members):
            raise ScriptError(f"there is no node {id}")
        return self._members[id - 1]

    def _first(self, command: Command) -> _Member:
        return self._member(number(command.plain(0)))

    # --- members ------------------------------------------------------------------------------------------------------

    def do_add_nodes(self, command: Command) -> None:
        values = {name: list(values) for name, values in command.args if values}
        if "async-storage-writes" in values and _flag(values["async-storage-writes"][-1]):
            raise ScriptError("asynchronous storage writes (async-storage-writes=true) are not supported")
        conf = ConfState(tuple(map(number, values.get("voters", ()))), tuple(map(number, values.get("learners", ()))))
        index = number(values.get("index", ["0"])[-1])
        snapshot = Snapshot(index, 0, conf, values.get("content", [""])[-1].encode())
        if snapshot != Snapshot():
            if index <= 1:
                raise Refused("index must be specified as > 1 due to bootstrap")
            snapshot = dataclasses.replace(snapshot, term=1)
        settings = _settings(values)
        for _ in range(number(command.plain(0))):
            member = _Member(snapshot)
            member.node = RaftNode(len(self._members) + 1, member, settings, self._randbelow, applied=index)
            self._members.append(member)

    def do_campaign(self, command: Command) -> None:
        self._first(command).node.campaign()

    def do_forget_leader(self, command: Command) -> None:
        self._first(command).node.forget_leader()

    def do_tick_election(self, command: Command) -> None:
        node = self._first(command).node
        for _ in range(node.raft.settings.election_ticks):
            node.tick()

    def do_tick_heartbeat(self, command: Command) -> None:
        self._first(command).node.tick()

    def do_set_randomized_election_timeout(self, command: Command) -> None:
        self._first(command).node.raft.election_timeout = number(command.value("timeout"))

    def do_transfer_leadership(self, command: Command) -> None:
        to = number(command.value("to"))
        self._member(to)
        self._member(number(command.value("from"))).node.transfer_leader(to)

    def do_report_unreachable(self, command: Command) -> None:
        ids = command.numbers()
        if len(ids) != 2:
            raise Refused("must specify exactly two nodes: the one that reports, and the one it reports")
        self._member(ids[1])
        self._member(ids[0]).node.report_unreachable(ids[1])

    # --- proposals ----------------------------------------------------------------------------------------------------

    def do_propose(self, command: Command) -> None:
        self._first(command).node.propose(command.plain(1).encode())

    def do_propose_conf_change(self, command: Command) -> None:
        changes = command.input.split()
        for change in changes:
            _conf_change(change)
        values = {name: values[-1] for name, values in command.args if values}
        if unknown := values.keys() - {"v1", "transition"}:
            raise Refused(f"unknown argument {min(unknown)}")
        transition = values.get("transition", "auto")
        if transition not in ("auto", "implicit", "explicit"):
            raise Refused(f"unknown transition {transition}")
        is_v1 = _flag(values.get("v1", "false"))
        if is_v1:
            if len(changes) > 1 or transition != "auto":
                raise Refused("v1 conf change can only have one operation and no transition")
            if not changes:
                raise ScriptError("a change of configuration with v1=true needs one operation")
        node = self._first(command).node
        if len(changes) > 1 or transition != "auto":
            raise ScriptError("joint consensus (several changes at once, or transition=) is not supported")
        if not changes and not node.raft.settings.checks_conf_changes:
            raise ScriptError("joint consensus (leaving a joint configuration) is not supported")
        # As long as in etcd, because it counts towards max-committed-size-per-ready.
        data = changes[0].ljust(4 if is_v1 else 8) if changes else ""
        node.propose_conf_change(data.encode())

    # --- storage ------------------------------------------------------------------------------------------------------

    def do_compact(self, command: Command) -> None:
        try:
            self._first(command).compact(number(command.plain(1)))
        except Compacted:
            raise Refused("requested index is unavailable due to compaction") from None

    def do_send_snapshot(self, command: Command) -> None:
        ids = command.numbers()
        if len(ids) != 2:
            raise ScriptError("send-snapshot needs two nodes: from and to")
        sender = self._member(ids[0])
        self._member(ids[1])
        term, snapshot = sender.node.raft.term, sender.machine
        self._messages.append(Message(MessageKind.SNAPSHOT, ids[1], ids[0], term, snapshot=snapshot))

    def do_process_ready(self, command: Command) -> None:
        for id in command.numbers():
            self._work(self._member(id))

    def _work(self, member: _Member) -> None:
        ready = member.node.ready()
        if ready.hard_state is not None:
            member.hard_state = ready.hard_state
        if ready.snapshot is not None:
            # The member then hangs, as in etcd's scripts.
            if ready.entries:
                raise Refused("can't apply snapshot and entries at the same time")
            member.restore(ready.snapshot)
        member.append(ready.entries)
        for entry in ready.committed:
            member.apply(entry)
        self._messages += [*ready.messages, *ready.after_save]
        member.node.advance()

    # --- messages -----------------------------------------------------------------------------------------------------

    def do_deliver_msgs(self, command: Command) -> None:
        kind = None
        recipients = [(id, False) for id in command.numbers()]
        for name, values in command.args:
            if name == "type" and values:
                if values[-1] not in _MESSAGES:
                    raise ScriptError(f"unknown message type {values[-1]}")
                kind = _MESSAGES[values[-1]]
            elif name == "drop":
                recipients += [(number(value), True) for value in values]
        for id, is_dropped in recipients:
            if (id, not is_dropped) in recipients:
                raise ScriptError(f"cannot both deliver and drop messages to {id}")
            self._deliver(id, kind, is_dropped=is_dropped)

    def _deliver(self, to: int, kind: MessageKind | None = None, *, is_dropped: bool = False) -> bool:
        """Deliver or drop the messages to `to`. Return whether there were any. Those to oneself are never dropped."""

        def is_chosen(message: Message) -> bool:
            return message.to == to and kind in (None, message.kind) and not (is_dropped and message.sender == to)

        chosen = list(filter(is_chosen, self._messages))
        self._messages = [message for message in self._messages if not is_chosen(message)]
        if not is_dropped:
            for message in chosen:
                # The sender gets no report.
                with contextlib.suppress(ProposalDropped):
                    self._member(to).node.step(message)
        return bool(chosen)

    def do_stabilize(self, command: Command) -> None:
        members = [self._member(id) for id in command.numbers()] or self._members
        for _ in range(_MAX_ROUNDS):
            is_done = True
            for member in members:
                if member.node.has_ready():
                    self._work(member)
                    is_done = False
            for member in members:
                if self._deliver(member.node.raft.id):
                    is_done = False
            if is_done:
                return
        raise ScriptError(f"the members did not come to rest within {_MAX_ROUNDS} rounds")

    def _show(self, command: Command) -> None:
        """Do nothing: these commands only change what etcd prints."""

    def _refuse_threads(self, command: Command) -> None:
        raise ScriptError(f"asynchronous storage writes ({command.name}) are not supported")


def _conf_change(text: str) -> ConfChange:
    if len(text) < 2 or text[0] not in _CONF_CHANGES:
        raise ScriptError(f"{text!r} is no change of configuration: v4 adds a voter, l4 a learner, r4 removes")
    return ConfChange(_CONF_CHANGES[text[0]], number(text[1:]))


def _settings(values: Mapping[str, Sequence[str]]) -> Settings:
    """Return the settings from `add-nodes`. Options that the command does not name are off or unlimited."""

    def flag(name: str) -> bool:
        return _flag(values[name][-1]) if name in values else False

    reads = values.get("read-only", ["safe"])[-1]
    if reads not in ("safe", "lease-based"):
        raise Refused(f"invalid read-only option {reads!r}")
    return Settings(
        election_ticks=3,
        heartbeat_ticks=1,
        pre_vote=flag("prevote"),
        check_quorum=flag("checkquorum"),
        lease_reads=reads == "lease-based",
        steps_down_on_removal=flag("step-down-on-removal"),
        checks_conf_changes=not flag("disable-conf-change-validation"),
        max_message_size=NO_LIMIT,
        max_applied_size=number(values.get("max-committed-size-per-ready", ["0"])[-1]) or NO_LIMIT,
        max_inflight_messages=number(values["inflight"][-1]) if "inflight" in values else (1 << 31) - 1,
    )


TAKE_INPUT: Final = frozenset(("propose-conf-change",))
_METHODS: Final = {name[3:]: method for name, method in vars(Environment).items() if name.startswith("do_")}
COMMANDS: Final[Mapping[str, Callable[[Environment, Command], None]]] = {
    **{name.replace("_", "-"): method for name, method in _METHODS.items()},
    **dict.fromkeys(("log-level", "raft-log", "raft-state", "status", "_breakpoint"), Environment._show),
    **dict.fromkeys(("process-append-thread", "process-apply-thread"), Environment._refuse_threads),
}
