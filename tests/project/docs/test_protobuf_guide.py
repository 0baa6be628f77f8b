"""The guide to protobuf needs a compiler, so it does not run with the other examples."""

import shutil

import pytest

from tests.project.docs.examples import blocks, run_command
from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "howto" / "protobuf.md"


@pytest.mark.long
@pytest.mark.process
@pytest.mark.skipif(not shutil.which("protoc"), reason="protoc is not installed; `make tools` installs it")
def test_the_commands_print_what_the_guide_shows(tmp_path):
    for block in blocks(PAGE, "proto") + blocks(PAGE, "py"):
        if block.title:
            (tmp_path / block.title).write_text(block.text)
    examples = list(zip(blocks(PAGE, "sh"), blocks(PAGE, "text"), strict=True))
    assert examples
    for script, output in examples:
        assert run_command(script.text, tmp_path, "embedded://:memory:") == output.text
