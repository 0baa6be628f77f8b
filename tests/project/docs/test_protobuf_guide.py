"""The guide to protobuf needs a compiler, so it does not run with the other examples."""

import shutil

import pytest

from tests.project.docs.examples import blocks, run_command
from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "howto" / "protobuf.md"
# Debian packages these files apart from protoc. It needs only the names: the generated code imports the real classes.
IMPORTED = {"timestamp.proto": "Timestamp", "wrappers.proto": "StringValue"}


@pytest.mark.long
@pytest.mark.process
@pytest.mark.skipif(not shutil.which("protoc"), reason="protoc is not installed; `make tools` installs it")
def test_the_commands_print_what_the_guide_shows(tmp_path):
    (folder := tmp_path / "google" / "protobuf").mkdir(parents=True)
    for file, name in IMPORTED.items():
        (folder / file).write_text(f'syntax = "proto3"; package google.protobuf; message {name} {{}}', "utf-8")
    for block in blocks(PAGE, "proto") + blocks(PAGE, "py"):
        if block.title:
            (tmp_path / block.title).write_text(block.text)
    examples = list(zip(blocks(PAGE, "sh"), blocks(PAGE, "text"), strict=True))
    assert examples
    for script, output in examples:
        assert run_command(script.text, tmp_path, "embedded://:memory:") == output.text
