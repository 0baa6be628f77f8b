"""The fixtures that the tests in this folder use."""

import pytest

from tests.project.docs import warm_command


@pytest.fixture(scope="module")
def programs():
    """The folder of a `pytikv` command that need not import the package again for each line of a page."""
    with warm_command.installed() as folder:
        yield folder
