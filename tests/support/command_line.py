"""Runs the command line inside the test, with its own embedded store."""

import dataclasses
import functools
import json
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from typer.testing import CliRunner

import pytikv
from pytikv.tools.cli import progress_lines
from pytikv.tools.cli.backup import runs
from pytikv.tools.cli.commands import make_app

# Tests compare all of stderr, where a command that is slow on a busy machine would report its progress.
progress_lines._EVERY_S = runs._LOG_EVERY_S = 3600.0

app_for = functools.cache(make_app)
"""The application that `main` would make for a first word. Typer converts all its commands again for each run."""


@dataclasses.dataclass
class Done:
    """The result of a command."""

    code: int
    out: str
    err: str
    raw: bytes

    def json(self) -> Any:
        """The single JSON line on standard output."""
        return json.loads(self.out)

    def json_lines(self) -> list[Any]:
        return [json.loads(line) for line in self.out.splitlines()]


Run = Callable[..., Done]


on_disk = pytest.mark.parametrize("url", ["on disk"], indirect=True)
"""Gives a test the URL of `tmp_path / "store"`, which does not exist yet."""


@pytest.fixture
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    """An empty store. It is in memory, because opening a directory takes longer than most commands."""
    if hasattr(request, "param"):
        yield f"embedded://{request.getfixturevalue('tmp_path')}/store"
        return
    url = f"embedded://:memory:{uuid.uuid4().hex}"
    # A store in memory ends with its last client.
    with pytikv.RawClient.connect(url):
        yield url


@pytest.fixture
def run(url: str) -> Run:
    """Run a command line. `--url` comes from the environment."""

    def run(*words: str, stdin: str | bytes = b"", env: dict[str, str] | None = None) -> Done:
        result = CliRunner().invoke(
            app_for(*words[:1]), list(words), input=stdin, env={"PYTIKV_URL": url, "COLUMNS": "200"} | (env or {})
        )
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        return Done(result.exit_code, result.stdout, result.stderr, result.stdout_bytes)

    return run
