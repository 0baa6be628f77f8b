"""Runs the examples of a page, and compares what they print with what the page shows.

The `python` blocks of a page share one namespace and run in order. Addresses of servers are replaced by those of the
test, and paths below /tmp by its folder. In `console` blocks, each line after `$ ` runs with `PYTIKV_URL` set to the
test server, except those that install something, never end, or run the demo. Both kinds find each `python` block that
has a title as a file of that name. A `py` or `toml` block with a title is a file for the commands below it, until a
later block replaces it. Other blocks do not run.

A `text` block with `title="Output"` must match the standard output of the block right before it. As in doctest, `...`
matches any text, and all white space is equal. Output that differs in every run has another title and is not compared.
"""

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

FENCE = re.compile(r'^```(\w+)(?: title="([^"]+)")?[^\n]*\n(.*?)^```$', re.MULTILINE | re.DOTALL)
END_OF_BLOCK = "\0"
DEFAULT_URL = "tikv://127.0.0.1:2379"
NOT_RUN = ("pip install", "make ", "pytikv demo", "pytikv serve", "pytikv cluster up", "git clone", "cd ", "export ")


@dataclasses.dataclass
class Block:
    line: int
    language: str
    title: str | None
    text: str
    output: str | None = None


def blocks(page: Path, language: str) -> list[Block]:
    text = page.read_text("utf-8")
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
        # Windows prints paths with backslashes.
        shown, printed = block.output.replace(os.sep, "/"), printed.replace(os.sep, "/")
        matches = doctest.OutputChecker().check_output(shown, printed, flags)
        assert matches, f"{page}:{block.line}: the page shows\n{block.output}but the example printed\n{printed}"


@contextlib.contextmanager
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
            (folder / block.title).parent.mkdir(exist_ok=True)
            (folder / block.title).write_text(block.text, "utf-8")


def run_program(page: Path, source: str, folder: Path, *, compares: bool = True) -> None:
    assert ":2379" not in source, f"{page}: an example would connect to a server that the test did not start"
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PYTIKV_")}
    write_titled_blocks(page, folder)
    if "import Follow, copy" in source:
        # The copy would wait ten seconds for forgotten writers. The program's first line is empty.
        source = "import pytikv.backup.follow.mirror; pytikv.backup.follow.mirror.QUIET_S = 0.0" + source
    script = folder / "page.py"
    script.write_text(source, "utf-8")
    command = [sys.executable, "-W", "error", str(script)]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, f"{page}: {done.stderr}"
    for block, printed in zip(blocks(page, "python"), done.stdout.split(END_OF_BLOCK)[:-1], strict=True):
        if compares:
            check_output(page, block, printed)


def commands(block: Block) -> list[str]:
    """Return the commands of a `console` block that can run in a test."""
    lines = block.text.replace("\\\n", "").splitlines()
    return [line[2:] for line in lines if line.startswith("$ ") and not line[2:].startswith(NOT_RUN)]


def run_command(command: str, folder: Path, url: str, programs: Path | None = None) -> str:
    """Return the output of a shell command. It finds the programs in the folder `programs` before all others."""
    assert ":2379" not in command, f"{command} would connect to a server that the test did not start"
    folders = [programs, Path(sys.executable).parent, os.environ["PATH"]]
    search_path = os.pathsep.join(str(one) for one in folders if one)
    environment = {**os.environ, "PYTIKV_URL": url, "PATH": search_path}
    done = subprocess.run(
        command, shell=True, cwd=folder, env=environment, input="", capture_output=True, text=True, timeout=300
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def check_python_examples(page: Path, url: str, folder: Path, *, compares: bool = True) -> None:
    # The Python examples need the certificates that the page makes.
    for block in blocks(page, "console"):
        for command in commands(block):
            if command.startswith("openssl "):
                run_command(command, folder, url)
    with closed_address() as closed:
        addresses = {DEFAULT_URL: url, '"tikv://127.0.0.1:1"': f'"tikv://{closed}"', "/tmp/": f"{folder.as_posix()}/"}
        run_program(page, program(page, addresses), folder, compares=compares)


def check_console_examples(
    page: Path, url: str, folder: Path, *, compares: bool = True, programs: Path | None = None
) -> None:
    write_titled_blocks(page, folder)
    files = [block for language in ("py", "toml") for block in blocks(page, language) if block.title]
    for block in sorted([*files, *blocks(page, "console")], key=lambda block: block.line):
        if block in files:
            (folder / block.title).parent.mkdir(exist_ok=True)
            (folder / block.title).write_text(block.text, "utf-8")
            continue
        printed = "".join(run_command(command, folder, url, programs) for command in commands(block))
        if compares:
            check_output(page, block, printed)
