"""The package's Alloy pipeline, run on real log lines by a small interpreter.

The interpreter implements the stages json, timestamp, labels and structured_metadata as documented by Grafana, for
expressions that are plain names. Any other stage or expression is an error.
"""

import io
import json
import re
from collections import deque
from datetime import datetime
from importlib import resources
from typing import Any, NamedTuple

import pytest

import pytikv
from pytikv.observe.log_lines import MAX_LINE

yaml = pytest.importorskip("yaml")

DATA = resources.files("pytikv.observe") / "data"
FIELDS = {
    *("timestamp", "level", "logger", "service", "trace_id", "span_id", "tenant", "method"),
    *("region", "store", "start_ts", "duration_ms", "error_code", "outcome"),
}


class Entry(NamedTuple):
    at: datetime
    labels: dict[str, str]
    metadata: dict[str, str]
    text: str


Block = dict[str, Any]
"""Attributes by name, and inner blocks by type and label, such as `loki.write loki`."""


def read_block(words: deque[str]) -> Block:
    """Read attributes and blocks, up to and including the closing brace."""
    block: Block = {}
    while words and words[0] != "}":
        name = words.popleft().strip('"')
        if words[0] == "=":
            words.popleft()
            block[name] = read_value(words)
            if words and words[0] == ",":
                words.popleft()
        else:
            label = "" if words[0] == "{" else " " + words.popleft().strip('"')
            assert words.popleft() == "{"
            block[name + label] = read_block(words)
    if words:
        words.popleft()
    return block


def read_value(words: deque[str]) -> Any:
    word = words.popleft()
    if word == "{":
        return read_block(words)
    if word != "[":
        return word.strip('"')
    values = []
    while words[0] != "]":
        values.append(read_value(words))
        if words[0] == ",":
            words.popleft()
    words.popleft()
    return values


def configuration() -> Block:
    text = (DATA / "config.alloy").read_text()
    return read_block(deque(re.findall(r'"[^"]*"|[\w.]+|[{}\[\]=,]', re.sub(r"(?m)^//.*$", "", text))))


def pipeline() -> Block:
    process = configuration()["loki.process pytikv"]
    return {name.removeprefix("stage."): options for name, options in process.items() if name.startswith("stage.")}


def run(stages: Block, text: str) -> Entry:
    extracted: dict[str, Any] = {}
    found = Entry(datetime.min, {}, {}, text)
    for name, options in stages.items():
        if name == "json":
            # Alloy reads numbers as floats.
            parsed = json.loads(text, parse_int=float)
            for target, expression in options["expressions"].items():
                assert expression == ""
                if target in parsed:
                    extracted[target] = parsed[target]
        elif name == "timestamp":
            assert options["format"] == "RFC3339Nano"
            found = found._replace(at=datetime.fromisoformat(extracted[options["source"]]))
        elif name in ("labels", "structured_metadata"):
            taken = {
                target: str(extracted[source or target])
                for target, source in options["values"].items()
                if (source or target) in extracted
            }
            (found.labels if name == "labels" else found.metadata).update(taken)
        else:
            raise AssertionError(f"unknown stage {name}")
    return found


def test_real_lines_become_entries() -> None:
    stream = io.StringIO()
    trace_id = "0af7651916cd43dd8448eb211c80319c"
    with (
        pytikv.logging.json(stream, service="shop", calls="all"),
        pytikv.TransactionClient.connect("embedded://:memory:", slow_log=0.0) as client,
        pytikv.context(trace_id=trace_id, tenant_id="acme"),
    ):
        with client.begin() as txn:
            txn.put(b"k", b"v")
        loser, winner = client.begin(), client.begin()
        for txn in (winner, loser):
            txn.put(b"k", b"w")
        winner.commit()
        with pytest.raises(pytikv.WriteConflict):
            loser.commit()
    entries = [run(pipeline(), text) for text in stream.getvalue().splitlines()]
    assert {entry.labels["logger"] for entry in entries} == {"pytikv", "pytikv.slow"}
    for entry in entries:
        assert entry.labels["service"] == "shop"
        assert entry.metadata["tenant"] == "acme"
        assert entry.metadata["trace_id"] == trace_id
        assert entry.at.tzinfo is not None
        assert abs(entry.at.timestamp() - datetime.now(entry.at.tzinfo).timestamp()) < 600
    (lost,) = [entry for entry in entries if "error_code" in entry.metadata and entry.labels["logger"] == "pytikv"]
    assert lost.labels["level"] == "WARNING"
    assert (lost.metadata["error_code"], lost.metadata["outcome"]) == ("WriteConflict", "not_applied")
    assert lost.metadata["method"] == "txn_commit"
    assert int(lost.metadata["start_ts"]) == loser.start_ts
    assert float(lost.metadata["duration_ms"]) >= 0


def test_all_fields_of_a_line_are_read_and_labels_are_few() -> None:
    stages = pipeline()
    labels, metadata = set(stages["labels"]["values"]), set(stages["structured_metadata"]["values"])
    assert set(stages["json"]["expressions"]) == FIELDS
    assert labels | metadata == FIELDS - {"timestamp"}
    assert labels == {"level", "logger", "service"}


def test_lines_go_from_the_files_to_loki() -> None:
    config = configuration()
    assert config["local.file_match pytikv"]["path_targets"] == [{"__path__": "/var/log/pytikv/*.log", "job": "pytikv"}]
    assert config["loki.source.file pytikv"]["targets"] == "local.file_match.pytikv.targets"
    assert config["loki.source.file pytikv"]["forward_to"] == ["loki.process.pytikv.receiver"]
    assert config["loki.process pytikv"]["forward_to"] == ["loki.write.loki.receiver"]


def test_loki_accepts_the_entries() -> None:
    loki = yaml.safe_load((DATA / "loki.yml").read_text())
    server = loki["server"]
    address = f"http://{server['http_listen_address']}:{server['http_listen_port']}"
    assert configuration()["loki.write loki"]["endpoint"] == {"url": f"{address}/loki/api/v1/push"}
    assert loki["limits_config"]["allow_structured_metadata"] is True
    assert int(loki["limits_config"]["max_line_size"].removesuffix("KB")) * 1024 > MAX_LINE
    (schema,) = loki["schema_config"]["configs"]
    # Structured metadata requires this schema.
    assert (schema["store"], schema["schema"]) == ("tsdb", "v13")
