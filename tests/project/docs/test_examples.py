"""Every example in the README and the docs runs, and prints what its page shows; `examples` has the rules.

Some pages run again with a server in place of the stores in memory, because only the URL should have to change.
"""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.project.docs.examples import (
    DEFAULT_URL,
    check_console_examples,
    check_python_examples,
    program,
    run_command,
    run_program,
    with_python,
)
from tests.support.paths import ROOT
from tests.support.serving import Serving

PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])
ON_SERVERS = [ROOT / "docs" / "howto" / f"{name}.md" for name in ("raw-keys", "observe", "tables", "transactions")]
MEMORY = "embedded://:memory:"


def pages_with(language: str, marks: dict[str, list[pytest.MarkDecorator]]) -> pytest.MarkDecorator:
    """Run a test with each page that has blocks in this language. `marks` are those of single pages."""
    names = {page: page.relative_to(ROOT).as_posix() for page in with_python(PAGES, language)}
    cases = [pytest.param(page, id=name, marks=marks.get(name, [])) for page, name in names.items()]
    return pytest.mark.parametrize("page", cases)


@pytest.fixture
def server_url() -> Iterator[str]:
    """A server for one page, so that no page sees the data of another."""
    with Serving("2") as server:
        yield server.url


@pytest.mark.long
@pytest.mark.process
@pages_with("python", {"README.md": [pytest.mark.core, pytest.mark.windows], "docs/tutorial.md": [pytest.mark.windows]})
def test_python_examples(page: Path, server_url: str, tmp_path: Path) -> None:
    check_python_examples(page, server_url, tmp_path)


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("page", with_python(ON_SERVERS, "python"), ids=lambda p: p.relative_to(ROOT).as_posix())
def test_python_examples_on_a_server(page: Path, tmp_path: Path) -> None:
    keyspaces = [f"store-{number}" for number in range(page.read_text("utf-8").count(MEMORY))]
    with Serving("2", keyspaces=tuple(keyspaces)) as server:
        source = program(page, {DEFAULT_URL: server.url})
        source = re.sub(MEMORY, lambda _: f"{server.url}/{keyspaces.pop()}", source)
        run_program(page, source, tmp_path)


@pytest.mark.long
@pytest.mark.process
@pages_with("console", {"docs/tutorial.md": [pytest.mark.windows]})
def test_console_examples(page: Path, server_url: str, tmp_path: Path, programs: Path | None) -> None:
    check_console_examples(page, server_url, tmp_path, programs=programs)


@pytest.mark.long
@pytest.mark.process
def test_a_command_that_fails_does_not_pass(tmp_path: Path, programs: Path | None) -> None:
    with pytest.raises(AssertionError, match="No such command"):
        run_command("pytikv unheard-of", tmp_path, MEMORY, programs)


@pytest.mark.parametrize(("shown", "matches"), [("took 12 ms", True), ("took ... ms", True), ("took 13 ms", False)])
def test_only_the_real_output_passes(shown: str, matches: bool, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    examples = '```python\nprint(1)\n```\n```python\nprint("took 12 ms")\n```\n'
    page.write_text(f'{examples}```text title="Output"\n{shown}\n```')
    with contextlib.nullcontext() if matches else pytest.raises(AssertionError, match="the example printed"):
        run_program(page, program(page, {}), tmp_path)
