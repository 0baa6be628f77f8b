"""The examples in the README and the docs of the last release run with this source, and print what they did then.

`make last-release` runs this file. Its name keeps it out of the other targets. It skips a page whose examples are
still the same, because `test_examples.py` runs those.
"""

import pytest

from tests.project.docs.examples import blocks, check_console_examples, check_python_examples, with_python
from tests.support.paths import ROOT
from tests.support.releases import RELEASES, files_of
from tests.support.serving import Serving

pytestmark = pytest.mark.process

VERSION, COMMIT = RELEASES[0]
PAGES = [page for page in files_of(COMMIT, "README.md", "docs") if page.name.endswith(".md")]

CHANGED_OUTPUT = set()
"""Pairs of a version and a page that prints something else now, such as a reworded error. It must still run."""


def examples_of(page):
    found = blocks(page, "python") + blocks(page, "console")
    return [(block.language, block.title, block.text, block.output) for block in found]


@pytest.fixture(autouse=True)
def only_changed_pages(page):
    current = ROOT / page.at
    if current.exists() and examples_of(current) == examples_of(page):
        pytest.skip("the docs still have these examples, and `make test-long` runs them")


@pytest.mark.parametrize("page", with_python(PAGES, "python"), ids=lambda page: page.at)
def test_python_examples(page, tmp_path):
    with Serving("2") as server:
        check_python_examples(page, server.url, tmp_path, compares=(VERSION, page.at) not in CHANGED_OUTPUT)


@pytest.mark.parametrize("page", with_python(PAGES, "console"), ids=lambda page: page.at)
def test_console_examples(page, tmp_path):
    with Serving("2") as server:
        check_console_examples(page, server.url, tmp_path, compares=(VERSION, page.at) not in CHANGED_OUTPUT)
