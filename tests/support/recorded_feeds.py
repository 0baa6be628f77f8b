"""Loads the change feeds that were recorded on a real TiKV (`tests/conformance/feeds`)."""

import dataclasses
import json
import re
from pathlib import Path

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.types import LOGICAL_BITS

FOLDER = Path(__file__).parent.parent / "conformance" / "feeds"
NAMES = sorted(path.stem for path in FOLDER.glob("*.json"))
FIRST_MS = 1_700_000_000_000
_SYMBOL = re.compile(r"t\d{4}")


@dataclasses.dataclass
class Step:
    """`kind` is "open", "request", "write", "answer" or "ended"."""

    kind: str
    at: float
    stream: int | None
    message: cdcpb.ChangeDataRequest | cdcpb.ChangeDataEvent | None
    """The message of a request or an answer."""
    facts: dict
    """The step as it is in the file, with numbers for timestamps and long runs spelled out."""


@dataclasses.dataclass
class Recording:
    name: str
    about: str
    api_version: int
    clock: dict[str, int]
    """The timestamp of each symbol."""
    steps: list[Step]

    def messages(self, kind, stream=None):
        """Return the messages of one kind ("request" or "answer"), of one stream or of all."""
        return [step.message for step in self.steps if step.kind == kind and stream in (None, step.stream)]


def load(name, first_ms=FIRST_MS):
    """Load a recording by the start of its name, such as "s06". Its first timestamp is at `first_ms`."""
    (path,) = FOLDER.glob(f"{name}*.json")
    data = json.loads(path.read_text())
    clock = {symbol: (first_ms + ms << LOGICAL_BITS) + logical for symbol, (ms, logical) in data["clock"].items()}
    steps = [_step(_expand(step, clock)) for step in data["steps"]]
    return Recording(path.stem, data["about"], data["api_version"], clock, steps)


def to_bytes(text):
    """Return the bytes of a key or value in `Step.facts`."""
    return text.encode("latin-1")


def _expand(value, clock):
    if isinstance(value, dict):
        if value.keys() == {"fill", "length"}:
            return value["fill"] * value["length"]
        return {name: _expand(item, clock) for name, item in value.items()}
    if isinstance(value, list):
        return [_expand(item, clock) for item in value]
    return clock[value] if isinstance(value, str) and _SYMBOL.fullmatch(value) else value


def _step(facts):
    kind = next(kind for kind in ("open", "write", "request", "answer", "ended") if kind in facts)
    make = {"request": cdcpb.ChangeDataRequest, "answer": cdcpb.ChangeDataEvent}.get(kind)
    message = None if make is None else make(**_arguments(make.DESCRIPTOR, facts[kind]))
    return Step(kind, facts["at"], facts.get("stream"), message, facts)


def _arguments(descriptor, fields):
    return {name: _value(descriptor.fields_by_name[name], value) for name, value in fields.items()}


def _value(field, value):
    if isinstance(value, list):
        return [_value(field, item) for item in value]
    if field.message_type is not None:
        return _arguments(field.message_type, value)
    return to_bytes(value) if field.type == field.TYPE_BYTES else value
