"""The feeds of a real TiKV replay to the changes that its clients wrote."""

import pytest

from pytikv import ConfigError, ServerError, UnsupportedByServer
from pytikv.client.watch.decisions import classify
from pytikv.client.watch.frontier import Frontier
from pytikv.client.watch.matcher import Matcher
from pytikv.codec import memcomparable
from tests.support import recorded_feeds
from tests.support.recorded_feeds import to_bytes

pytestmark = pytest.mark.protobuf_runtime

NOT_FOR_WATCHES = ("s11", "s16", "s22", "s23")
"""Raw data, history with holes, and API v1: a watch never makes these requests."""
WRITES = ("put", "del", "ins")
PREFIX = b"x\0\0\0"
PIPELINED = {b"s10_a": b"v2", b"s10_b0": b"w", b"s10_b1": b"w", b"s10_b2": b"w", b"s10_c": None}


def written(recording):
    """Return commit_ts, key, value and old value of each committed write, from the steps of the clients."""
    commits, locks = {}, {}
    for facts in (step.facts for step in recording.steps if step.kind == "write"):
        writes = [op for op in facts.get("ops") or facts.get("mutations") or () if op[0].lower()[:3] in WRITES]
        values = {to_bytes(op[1]): None if op[0].lower()[:3] == "del" else to_bytes(op[2]) for op in writes}
        if facts["write"] == "prewrite":
            locks.setdefault(facts["start_ts"], {}).update(values)
            continue
        if facts["write"] == "commit":
            values = {key: value for key, value in locks[facts["start_ts"]].items() if key.decode() in facts["keys"]}
        elif facts["write"] == "committed":
            values = {PREFIX + key: value for key, value in PIPELINED.items()}
        source = facts.get("options", {}).get("txn_source", 0)
        commits |= {(facts["commit_ts"], key): (value, source) for key, value in values.items()}
    changes, last = [], {}
    for (commit_ts, key), (value, source) in sorted(commits.items()):
        changes.append((commit_ts, key, value, last.get(key) or b"", source))
        last[key] = value
    return changes


class Replay:
    """One subscription of a recording."""

    def __init__(self, request):
        self.request = request
        self.range = memcomparable.decode_border(request.start_key), memcomparable.decode_border(request.end_key)
        self.matcher = Matcher(*self.range, request.checkpoint_ts)
        self.versions = set()

    def owes(self, change):
        commit_ts, key, _, _, source = change
        is_shown = source < (1 if self.request.filter_loop else 256)
        return commit_ts > self.request.checkpoint_ts and self.range[0] <= key < self.range[1] and is_shown


def replay(recording):
    """Return the subscriptions of a recording, after their rows."""
    live, all_of_them = {}, []
    for step in recording.steps:
        message = step.message
        if step.kind == "request" and not message.HasField("deregister"):
            all_of_them.append(Replay(message))
            live.setdefault((step.stream, message.region_id, message.request_id), all_of_them[-1])
        for event in message.events if step.kind == "answer" else ():
            name = step.stream, event.region_id, event.request_id
            if not event.HasField("error"):
                live[name].versions.update(live[name].matcher.take(event.entries.entries))
            elif not event.error.HasField("duplicate_request"):
                del live[name]
        for (stream, region_id, request_id), one in live.items() if step.kind == "answer" else ():
            resolved = message.resolved_ts
            if stream == step.stream and region_id in resolved.regions and resolved.request_id in (0, request_id):
                one.matcher.reported = max(one.matcher.reported, resolved.ts)
    return all_of_them


@pytest.mark.parametrize("name", [name for name in recorded_feeds.NAMES if not name.startswith(NOT_FOR_WATCHES)])
def test_each_subscription_has_the_written_changes_up_to_its_resolved_timestamp(name):
    recording = recorded_feeds.load(name)
    changes, compared = written(recording), 0
    for one in replay(recording):
        got = {(version[0], *version[2:6]) for version in one.versions}
        owed = set(filter(one.owes, changes))
        assert got <= owed
        assert {change for change in owed if change[0] <= one.matcher.reported} <= got
        compared += len(got)
    assert compared


@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize("name", ["s08", "s17"])
def test_a_split_and_a_new_leader_lose_and_repeat_nothing(name, ordered):
    recording = recorded_feeds.load(name)
    first = Replay(recording.messages("request")[0])
    frontier = Frontier(*first.range, first.request.checkpoint_ts, limit=1 << 20, ordered=ordered)
    parts, got = {}, []
    for step in recording.steps:
        if step.kind == "request" and all(map(frontier.is_idle, frontier.overlapping(*Replay(step.message).range))):
            part = parts[step.stream, step.message.region_id] = frontier.begin(*Replay(step.message).range)
            assert part.resolved == step.message.checkpoint_ts
        for event in step.message.events if step.kind == "answer" else ():
            if (part := parts.get((step.stream, event.region_id))) is not None and event.HasField("error"):
                frontier.end(part)
            elif part is not None:
                frontier.take(part, event.entries.entries)
                frontier.verify(part)
                got += frontier.release_early(part)
        for region_id in step.message.resolved_ts.regions if step.kind == "answer" else ():
            frontier.report(parts[step.stream, region_id], step.message.resolved_ts.ts)
            got += frontier.release()
    assert [(version[0], *version[2:6]) for version in got] == written(recording)


def test_the_errors_of_tikv_either_end_the_watch_or_move_the_subscription():
    events = [event for message in recorded_feeds.load("s14").messages("answer") for event in message.events]
    errors = {event.error.ListFields()[0][0].name: event.error for event in events if event.HasField("error")}
    fatal = {"duplicate_request": ServerError, "cluster_id_mismatch": ConfigError, "compatibility": UnsupportedByServer}
    for name, kind in fatal.items():
        with pytest.raises(kind):
            classify(errors.pop(name))
    assert {name: classify(error).has_moved for name, error in errors.items()} == {
        "epoch_not_match": True,
        "region_not_found": True,
    }
