"""Logs as lines of JSON, for Loki and similar systems.

    pytikv.logging.json(service="shop")                        # messages of this library, to standard error
    pytikv.logging.json(service="shop", root=True)             # messages of the whole program
    pytikv.logging.json(service="shop", calls="errors")        # also a line for each call that fails
    client = pytikv.RawClient.connect(url, slow_log=0.1)       # also calls over 0.1 s, and where their time went

`pytikv.observe.log_lines` describes the fields of a line. `pytikv monitoring init` writes a configuration for Grafana
Alloy that reads them.
"""

from typing import Literal, TextIO

from pytikv.observe.logs import JsonFormatter, JsonLogging, install

__all__ = ["JsonFormatter", "JsonLogging", "json"]


def json(
    stream: TextIO | None = None,
    level: int | str = "INFO",
    service: str = "",
    *,
    root: bool = False,
    calls: Literal["none", "errors", "all"] = "none",
) -> JsonLogging:
    """Write log messages as lines of JSON from now on, until `close` of the result or the end of its `with` block.

    Each call adds another log, so call it once. Raises ConfigError for an unknown level or value of `calls`.

    Args:
        stream: The text stream to write to. It is not closed. None: standard error.
        level: The lowest level to write, as a name or a number.
        service: The name of the program, a field of each line.
        root: Whether to write the messages of the whole program, not only those of this library.
        calls: `errors` also logs each failed call, at most 10 per second; `all` logs every call.
    """
    return install(stream, level, service, root=root, calls=calls)
