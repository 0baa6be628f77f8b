"""The environment in which an example runs as a process."""

import os


def environment(**more):
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTIKV_", "PYTEST_"))} | more
