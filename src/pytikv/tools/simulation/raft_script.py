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

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from typing import Any, Final

from pytikv.server.raft.errors import RaftError
from pytikv.server.raft.step import ProposalDropped
from pytikv.tools.simulation.raft_script_env import COMMANDS, TAKE_INPUT, Command, Environment, Refused, ScriptError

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
