"""Every example in the README and the docs runs, and prints what its page shows.

The `python` blocks of a page share one namespace and run in order. Addresses of servers are replaced by those of the
test, and paths below /tmp by its folder. They run again with a server in place of the stores in memory, because only
the URL should have to change. In `console` blocks, each line after `$ ` runs with `PYTIKV_URL` set to the test server,
except those that install something, never end, or run the demo. Both kinds find each `python` block that has a title
as a file of that name. Other blocks do not run.

A `text` block with `title="Output"` must match the standard output of the block right before it. As in doctest, `...`
matches any text, and all white space is equal. Output that differs in every run has another title and is not compared.
"""

from __future__ import annotations

import contextlib
import dataclasses
import doctest
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.serving import Serving

PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])
FENCE = re.compile(r'^```(\w+)(?: title="([^"]+)")?[^\n]*\n(.*?)^```$', re.MULTILINE | re.DOTALL)
END_OF_BLOCK = "\0"
ON_SERVERS = [
    ROOT / "docs" / "howto" / f"{name}.md" for name in ("batches", "context", "tables", "transactions", "ttl-and-cas")
]
DEFAULT_URL = "tikv://127.0.0.1:2379"
MEMORY = "embedded://:memory:"
NOT_RUN = ("pip install", "make ", "pytikv demo", "pytikv serve", "pytikv cluster up", "git clone", "cd ")


@dataclasses.dataclass
class Block:
    line: int
    language: str
    title: str | None
    text: str
    output: str | None = None


def blocks(page: Path, language: str) -> list[Block]:
    text = page.read_text()
    found: list[Block] = []
    end = 0
    for match in FENCE.finditer(text):
        block = Block(text[: match.start(3)].count("\n") + 1, *match.groups())
        if block.title == "Output":
            follows_example = found and found[-1].language in ("python", "console")
            assert follows_example, f"{page}:{block.line}: this output follows no block that runs"
            assert text[end : match.start()].isspace(), f"{page}:{block.line}: text separates output and example"
            found[-1].output = block.text
        found.append(block)
        end = match.end()
    return [block for block in found if block.language == language]


def check_output(page: Path, block: Block, printed: str) -> None:
    if block.output is not None:
        flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        matches = doctest.OutputChecker().check_output(block.output, printed, flags)
        assert matches, f"{page}:{block.line}: the page shows\n{block.output}but the example printed\n{printed}"


@pytest.fixture
def server_url() -> Iterator[str]:
    """A server for one page, so that no page sees the data of another."""
    with Serving("2") as server:
        yield server.url


@pytest.fixture(scope="module")
def closed_address() -> Iterator[str]:
    """An address that nobody listens on."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


def with_python(pages: list[Path], language: str) -> list[Path]:
    return [page for page in pages if blocks(page, language)]


def program(page: Path, addresses: dict[str, str]) -> str:
    """Return the Python examples of a page, on their lines."""
    source = ""
    for block in blocks(page, "python"):
        source += "\n" * max(0, block.line - source.count("\n") - 1) + block.text
        source += f"print(end={END_OF_BLOCK!r})\n"
    for address, replacement in addresses.items():
        source = source.replace(address, replacement)
    return source


def write_titled_blocks(page: Path, folder: Path) -> None:
    for block in blocks(page, "python"):
        if block.title:
            (folder / block.title).write_text(block.text)


def run_program(page: Path, source: str, folder: Path) -> None:
    assert ":2379" not in source, f"{page}: an example would connect to a server that the test did not start"
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PYTIKV_")}
    write_titled_blocks(page, folder)
    script = folder / "page.py"
    script.write_text(source)
    command = [sys.executable, "-W", "error", str(script)]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, f"{page}: {done.stderr}"
    for block, printed in zip(blocks(page, "python"), done.stdout.split(END_OF_BLOCK)[:-1], strict=True):
        check_output(page, block, printed)


def commands(block: Block) -> list[str]:
    """Return the commands of a `console` block that can run in a test."""
    lines = block.text.replace("\\\n", "").splitlines()
    return [line[2:] for line in lines if line.startswith("$ ") and not line[2:].startswith(NOT_RUN)]


def run_command(command: str, folder: Path, url: str) -> str:
    assert ":2379" not in command, f"{command} would connect to a server that the test did not start"
    search_path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PYTIKV_URL": url, "PATH": search_path}
    done = subprocess.run(
        command, shell=True, cwd=folder, env=environment, input="", capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("page", with_python(PAGES, "python"), ids=lambda p: str(p.relative_to(ROOT)))
def test_python_examples(page: Path, server_url: str, closed_address: str, tmp_path: Path) -> None:
    # The Python examples need the certificates that the page makes.
    for block in blocks(page, "console"):
        for command in commands(block):
            if command.startswith("openssl "):
                run_command(command, tmp_path, server_url)
    addresses = {DEFAULT_URL: server_url, '"tikv://127.0.0.1:1"': f'"tikv://{closed_address}"'}
    run_program(page, program(page, {**addresses, "/tmp/": f"{tmp_path}/"}), tmp_path)


@pytest.mark.long(after=1)
@pytest.mark.process
@pytest.mark.parametrize("page", with_python(ON_SERVERS, "python"), ids=lambda p: str(p.relative_to(ROOT)))
def test_python_examples_on_a_server(page: Path, tmp_path: Path) -> None:
    keyspaces = [f"store-{number}" for number in range(page.read_text().count(MEMORY))]
    with Serving("2", keyspaces=tuple(keyspaces)) as server:
        source = program(page, {DEFAULT_URL: server.url})
        source = re.sub(MEMORY, lambda _: f"{server.url}/{keyspaces.pop()}", source)
        run_program(page, source, tmp_path)


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("page", with_python(PAGES, "console"), ids=lambda p: str(p.relative_to(ROOT)))
def test_console_examples(page: Path, server_url: str, tmp_path: Path) -> None:
    write_titled_blocks(page, tmp_path)
    for block in blocks(page, "console"):
        check_output(page, block, "".join(run_command(command, tmp_path, server_url) for command in commands(block)))


@pytest.mark.parametrize(("shown", "matches"), [("took 12 ms", True), ("took ... ms", True), ("took 13 ms", False)])
def test_only_the_real_output_passes(shown: str, matches: bool, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    examples = '```python\nprint(1)\n```\n```python\nprint("took 12 ms")\n```\n'
    page.write_text(f'{examples}```text title="Output"\n{shown}\n```')
    with contextlib.nullcontext() if matches else pytest.raises(AssertionError, match="the example printed"):
        run_program(page, program(page, {}), tmp_path)
