"""Keeps pytikv's own imports eager under `python -X lazy_imports=all`, which Python has from 3.15 on.

Many of them have effects that cannot wait: a protocol file needs the files that it imports, and hooks for forks and
exits must be registered in order. An import in the middle of a request would also use up its deadline.
"""

import sys
from typing import Any


def keep_imports_eager() -> None:
    """Exempt the modules of pytikv from lazy imports. For all others, the application's own filter still decides."""
    system: Any = sys
    if system.get_lazy_imports() != "all":
        return
    earlier = system.get_lazy_imports_filter()

    def is_lazy(importer: str | None, *imported: object) -> bool:
        if str(importer).partition(".")[0] == "pytikv":
            return False
        return earlier is None or bool(earlier(importer, *imported))

    system.set_lazy_imports_filter(is_lazy)
