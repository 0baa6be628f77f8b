"""Runs scripts in etcd's format, and checks the members' states after each command."""

from typing import Any

import pytest

from tests.simulation.raft_script import ScriptError, run_script


def states(text: str, *fields: str) -> list[tuple[Any, ...]]:
    """Return fields of every member after the last command."""
    return [tuple(node[field] for field in fields) for node in run_script(text)[-1]["nodes"]]


ELECTED = """
add-nodes 3 voters=(1,2,3) index=10
campaign 1
stabilize
"""


def test_a_leader_is_elected_and_its_log_is_everywhere() -> None:
    steps = run_script(
        """
# A comment, and output as etcd writes it.
add-nodes 3 voters=(1,2,3) \\
  index=10
----
INFO 1 became follower at term 0

campaign 1
----
----
INFO 1 became candidate at term 1

INFO 1 sent MsgVote
----
----

stabilize
----
ok

propose 1 foo
----

stabilize
----
"""
    )
    assert [step["command"].split()[0] for step in steps] == [
        "add-nodes",
        "campaign",
        "stabilize",
        "propose",
        "stabilize",
    ]
    assert [node["role"] for node in steps[1]["nodes"]] == ["candidate", "follower", "follower"]
    assert steps[-1]["nodes"][1] == {
        "id": 2,
        "role": "follower",
        "term": 1,
        "vote": 1,
        "lead": 1,
        "commit": 12,
        "applied": 12,
        "voters": [1, 2, 3],
        "learners": [],
        "log": [
            {"term": 1, "index": 11, "type": "normal", "data": ""},
            {"term": 1, "index": 12, "type": "normal", "data": "foo"},
        ],
    }


def test_pre_vote_changes_no_term_until_it_is_won() -> None:
    text = "add-nodes 3 voters=(1,2,3) index=10 prevote=true checkquorum=true\ncampaign 1\nstabilize\ncampaign 2\n"
    assert states(text, "role", "term") == [("leader", 1), ("pre-candidate", 1), ("follower", 1)]
    # The others know a leader and do not respond.
    assert states(text + "stabilize", "role", "term") == [("leader", 1), ("pre-candidate", 1), ("follower", 1)]


def test_a_leader_without_a_majority_steps_down() -> None:
    text = "add-nodes 3 voters=(1,2,3) index=10 checkquorum=true\ncampaign 1\nstabilize\ntick-election 1\n"
    assert states(text, "role")[0] == ("leader",)
    assert states(text + "tick-election 1", "role", "lead")[0] == ("follower", 0)


def test_a_learner_does_not_campaign_but_votes() -> None:
    text = "add-nodes 3 voters=(1,2) learners=(3) index=2\ncampaign 3\n"
    assert states(text, "role", "term", "learners")[2] == ("follower", 0, [3])
    text += (
        "campaign 1\nstabilize\npropose-conf-change 1\nv3\n----\n\nstabilize 1 2\ndeliver-msgs drop=(3)\ncampaign 2\n"
    )
    text += "stabilize 2 3"
    assert states(text, "role", "voters")[1:] == [("leader", [1, 2, 3]), ("follower", [1, 2, 3])]


def test_a_member_that_joins_late_gets_a_snapshot() -> None:
    text = (
        ELECTED + "propose 1 foo\nstabilize\ncompact 1 12\npropose-conf-change 1\nv4\n----\n\nadd-nodes 1\nstabilize\n"
    )
    joined = run_script(text)[-1]["nodes"][3]
    assert (joined["commit"], joined["applied"], joined["voters"], joined["log"]) == (13, 13, [1, 2, 3, 4], [])


@pytest.mark.parametrize(("option", "role"), [("", "leader"), (" step-down-on-removal=true", "follower")])
def test_a_removed_leader(option: str, role: str) -> None:
    text = ELECTED.replace("index=10", "index=10" + option) + "propose-conf-change 1 v1=true\nr1\n----\n\nstabilize"
    assert states(text, "role", "voters")[0] == (role, [2, 3])


def test_leadership_is_handed_over_when_the_log_is_there() -> None:
    text = ELECTED + "propose 1 foo\ntransfer-leadership from=1 to=3\n"
    assert states(text + "stabilize", "role", "term", "commit") == [
        ("follower", 2, 13),
        ("follower", 2, 13),
        ("leader", 2, 13),
    ]


def test_a_message_to_oneself_is_never_dropped() -> None:
    text = ELECTED + "transfer-leadership from=1 to=2\ntransfer-leadership from=3 to=1\nprocess-ready 3\n"
    assert run_script(text + "propose 1 foo")[-1]["error"] == "raft proposal dropped"
    # Member 3 has passed on the wish of member 1 to lead itself, which ends the transfer to 2.
    assert run_script(text + "deliver-msgs drop=(1)\ndeliver-msgs 1\npropose 1 foo")[-1]["error"] is None


def test_what_members_refuse_is_an_error_of_the_step() -> None:
    steps = run_script("add-nodes 2 voters=(1,2)\nadd-nodes 2 voters=(1,2) index=5\npropose 1 foo\ncompact 1 3")
    assert [step["error"] for step in steps] == [
        "index must be specified as > 1 due to bootstrap",
        None,
        "raft proposal dropped",
        "requested index is unavailable due to compaction",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("add-nodes 1 voters=(1) index=2 async-storage-writes=true", "asynchronous storage writes"),
        ("add-nodes 1\nprocess-append-thread 1", "line 2: process-append-thread 1: asynchronous storage writes"),
        ("add-nodes 1 voters=(1) index=2\npropose-conf-change 1\nv2 v3", "joint consensus"),
        ("add-nodes 1 voters=(1) index=2\npropose-conf-change 1 transition=explicit\nv2", "joint consensus"),
        ("add-nodes x", "'x' is not a number"),
        ("add-nodes", "add-nodes needs another argument"),
        ("campaign 1", "there is no node 1"),
        ("campain 1", "unknown command campain"),
        ("add-nodes 1 voters=(1", r"cannot read 'voters=\(1'"),
        ("add-nodes 1 voters=(1) index=2 prevote=maybe", "'maybe' is neither true nor false"),
        ("add-nodes 1 voters=(1,1) index=2", None),
        ("add-nodes 1 voters=(1) index=2\ncompact 1 9", "the log ends at 2"),
        ("add-nodes 1 voters=(1) index=2\npropose-conf-change 1\nx2", "'x2' is no change of configuration"),
        ("add-nodes 1 voters=(1) index=2 read-only=lease-based", "lease_reads needs check_quorum"),
    ],
)
def test_errors_in_scripts_name_the_line(text: str, message: str | None) -> None:
    with pytest.raises(ScriptError, match=message):
        run_script(text)
