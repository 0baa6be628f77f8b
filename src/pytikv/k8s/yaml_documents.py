"""Reads YAML and JSON files as kubectl does, within the limits of `settings.documents`."""

import contextlib
import itertools
import json
from pathlib import Path
from typing import Any, Final, NamedTuple

import yaml  # type: ignore[import-untyped]  # it has no annotations

from pytikv.errors import ConfigError
from pytikv.settings.document_files import read_bytes
from pytikv.settings.documents import Extent, LimitExceeded, check_limits, too_deep

_MAX_NUMBER_CHARS: Final = 1000
"""PyYAML needs quadratic time for a number in base 60, such as `1:30:00`."""
_NUMBER_TAGS: Final = ("tag:yaml.org,2002:int", "tag:yaml.org,2002:float")


class _Anchored(NamedTuple):
    """What each alias of an anchor adds to the document."""

    nodes: int
    size: int
    levels: int


class _Loader(yaml.SafeLoader):  # type: ignore[misc]  # yaml has no annotations
    """Reads dates and `!!binary` as text, because kubectl converts the file to JSON.

    It measures the nodes while it parses them, and counts an alias as a copy of its anchor. So nothing is constructed
    from a document that is over a limit.
    """

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self._extent = Extent()
        self._anchored: dict[Any, _Anchored] = {}
        self._depth = 0
        self._deepest = 0
        """The deepest level so far within the node that is being parsed."""

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()
        if isinstance(event, yaml.AliasEvent):
            node: Any = super().compose_node(parent, index)
            self._count_alias(node)
            return node

        nodes, size, depth, deepest = self._extent.nodes, self._extent.size, self._depth, self._deepest
        if isinstance(event, yaml.ScalarEvent):
            self._extent.add(nodes=1, size=len(event.value))
        else:
            self._depth += 1
            self._extent.add(nodes=1, depth=self._depth)
        self._deepest = self._depth
        node = super().compose_node(parent, index)
        if node.tag in _NUMBER_TAGS and len(node.value) > _MAX_NUMBER_CHARS:
            raise LimitExceeded(f"has a number of more than {_MAX_NUMBER_CHARS:,} characters: put it in quotes")
        if event.anchor is not None:
            added = self._extent.nodes - nodes, self._extent.size - size
            self._anchored[node] = _Anchored(*added, levels=self._deepest - depth)
        self._depth, self._deepest = depth, max(deepest, self._deepest)
        return node

    def _count_alias(self, node: Any) -> None:
        anchored = self._anchored.get(node)
        if anchored is None:
            # The alias is within its own anchor, so its expansion has no end.
            raise too_deep()
        self._deepest = max(self._deepest, self._depth + anchored.levels)
        try:
            self._extent.add(nodes=anchored.nodes, size=anchored.size, depth=self._deepest)
        except LimitExceeded as error:
            raise LimitExceeded(f"{error}. Each alias counts as a copy of its anchor") from None


def _binary_text(loader: Any, node: Any) -> str:
    return str(loader.construct_yaml_binary(node), errors="replace")


_Loader.add_constructor("tag:yaml.org,2002:timestamp", _Loader.construct_yaml_str)
_Loader.add_constructor("tag:yaml.org,2002:binary", _binary_text)


def load_document(path: Path) -> Any:
    """Return the only document of a file. Raises ConfigError."""
    documents = [one for one in _load(path, None) if one is not None]
    if len(documents) != 1:
        raise ConfigError(f"{path} must have one document, but it has {len(documents)}")
    return documents[0]


def load_first_document(path: Path) -> Any:
    """Return the first document of a file, or None. The others are not parsed. Raises ConfigError."""
    return next(iter(_load(path, 1)), None)


def _load(path: Path, most: int | None) -> list[Any]:
    try:
        return _parse(read_bytes(path), most)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from None
    except LimitExceeded as error:
        raise ConfigError(f"{path} {error}") from None
    except yaml.YAMLError as error:
        raise ConfigError(f"{path} is not YAML: {_problem(error)}") from None
    except ValueError, LookupError, OverflowError:
        # PyYAML raises these for a scalar such as `!!int x`. Their messages quote the file.
        raise ConfigError(f"{path} is not YAML: a value does not fit its type") from None


def _parse(data: bytes, most: int | None) -> list[Any]:
    # JSON comes first, because it may be indented with tabs, which YAML forbids.
    try:
        document = json.loads(data)
    except RecursionError:
        raise too_deep() from None
    except ValueError:
        documents: Any = yaml.load_all(data, _Loader)
        with contextlib.closing(documents):
            return list(itertools.islice(documents, most))
    check_limits(document)
    return [document]


def _problem(error: Exception) -> str:
    """Describe a syntax error without quoting the file, which may contain credentials."""
    mark = getattr(error, "problem_mark", None)
    problem = getattr(error, "problem", None) or str(error).splitlines()[0]
    return problem if mark is None else f"{problem} in line {mark.line + 1}"
