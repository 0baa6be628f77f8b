"""Selects the implementation of a backend by the scheme of the target, such as `tikv` or `embedded`.

The tables contain module names, because the client half must not import the server half, and a program without an
embedded store must not load the store's code.
"""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig

if TYPE_CHECKING:
    from pytikv.settings.url import Target

BackendT_co = TypeVar("BackendT_co", covariant=True)


class Opener(Protocol[BackendT_co]):
    """Opens a backend."""

    async def __call__(self, rt: Runtime, target: Target, config: ClientConfig) -> BackendT_co:
        """Open the data at `target`. Raises ConfigError, ConnectionFailed, DeadlineExceeded, StorageError."""
        ...


def opener(function: str, modules: Mapping[str, str]) -> Opener[Any]:
    """Return an opener that calls `function` in the module for the target's scheme."""

    async def open_there(rt: Runtime, target: Target, config: ClientConfig) -> Any:
        open_here: Opener[Any] = getattr(importlib.import_module(modules[target.scheme]), function)
        return await open_here(rt, target, config)

    return open_there
