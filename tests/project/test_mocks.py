"""Programs can replace the public classes with mocks in their own tests."""

import asyncio
import pkgutil
from unittest import mock

import pytest

from tests.support.public_names import MODULES, names_in

PUBLIC = [pkgutil.resolve_name(name) for module in MODULES.split() for name in names_in(module)]
ASYNC_BLOCKS = [value for value in PUBLIC if isinstance(value, type) and hasattr(value, "__aenter__")]


@pytest.mark.parametrize("kind", ASYNC_BLOCKS)
def test_a_mock_of_a_class_works_in_async_with(kind):
    # `mock` makes a method awaitable only if it is defined with `async def`.
    async def use():
        async with mock.create_autospec(kind, instance=True):
            pass

    asyncio.run(use())
