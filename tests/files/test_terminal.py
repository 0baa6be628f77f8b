"""An export sends only text to a terminal, and the exact bytes to a pipe or a file."""

import dataclasses
import io
import json
import sys

import pytest

from pytikv.files.raw_export import dump
from pytikv.model import Table
from pytikv.model.export import export

TEXT = "\x1b[2J\x07\x9b1m\r\x7fé"


@dataclasses.dataclass
class Note:
    id: int
    text: str


notes = Table("terminal_note", Note, key="id")
EXPORTS = {
    "table": lambda db, name, format: export(db, notes, name, format=format),
    "pairs": lambda db, name, format: dump([(b"k", TEXT.encode())], name, format=format, encoding="text"),
}


class Output(io.TextIOWrapper):
    is_terminal = False

    def isatty(self):
        return self.is_terminal


def printed(monkeypatch, write, *, is_terminal):
    with Output(io.BytesIO(), encoding="utf-8") as out, monkeypatch.context() as patch:
        out.is_terminal = is_terminal
        patch.setattr(sys, "stdout", out)
        write()
        return out.buffer.getvalue()


@pytest.mark.parametrize("format", ["csv", "jsonl"])
@pytest.mark.parametrize("kind", EXPORTS)
def test_only_a_terminal_gets_escaped_control_characters(db, tmp_path, monkeypatch, kind, format):
    notes.put(db, Note(1, TEXT))
    EXPORTS[kind](db, str(tmp_path / "file"), format)
    piped = printed(monkeypatch, lambda: EXPORTS[kind](db, "-", format), is_terminal=False)
    shown = printed(monkeypatch, lambda: EXPORTS[kind](db, "-", format), is_terminal=True).decode()
    assert piped == (tmp_path / "file").read_bytes()
    assert shown.replace("\n", "").isprintable()
    if format == "csv":
        assert r"\x1b[2J\x07\x9b1m\x0d\x7fé" in shown
    else:
        assert json.loads(shown) == json.loads(piped)
