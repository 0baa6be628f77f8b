"""Outside `introspection`, the library uses no frames, no code objects and no private parts of other libraries.

`.importlinter` has the rules for whole modules, such as `dis`. This test covers attributes, which it cannot see.
"""

import re

import pytest

from tests.support.paths import ROOT

SOURCE = ROOT / "src" / "pytikv"
FENCED = re.compile(
    r"""\b(?:
    _getframe | currentframe | getsource\w*
    | (?:cr|gi|ag|tb)_(?:frame|code|await) | f_(?:back|code|globals|lasti|locals)
    | __(?:closure|code|globals)__ | co_(?:code|consts|flags|freevars|names|varnames)
    | __pydantic_\w+ | _module_locks | _on_completed_fut | _asyncio_\w+
    | (?:asyncio|importlib|msgspec|pydantic|pydantic_core|sqlalchemy|sqlmodel)[\w.]*(?:\.|\ import\ )_[a-z]\w*
    )\b""",
    re.VERBOSE,
)
ALLOWED = {
    # The name of a base class, in a list of those whose methods are known.
    "model/records/kinds/allowlists.py": {"msgspec._core"},
    # The code of our own closures is the key of a cache.
    "server/pd/route_maker.py": {"__code__"},
    # `run` asks which keywords its function takes. A signature would slow each call.
    "client/txn/retries/arguments.py": {"__code__", "co_flags", "co_varnames"},
    # Each `run` looks for iterators among the values of its function's closure.
    "calls/iterators.py": {"__closure__"},
}


@pytest.mark.long
def test_the_library_keeps_out_of_the_fenced_parts():
    found = {}
    for path in SOURCE.rglob("*.py"):
        name = path.relative_to(SOURCE).as_posix()
        if name.startswith(("introspection/", "proto/", "tools/")):
            continue
        if used := set(FENCED.findall(path.read_text())) - ALLOWED.get(name, set()):
            found[name] = used
    assert found == {}, "use a function of pytikv.introspection"


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("sys._getframe(1)", "_getframe"),
        ("task.get_coro().cr_frame", "cr_frame"),
        ("getattr(cls, '__pydantic_fields__', {})", "__pydantic_fields__"),
        ("from msgspec import _utils", "msgspec import _utils"),
        ("import pydantic._internal.fields", "pydantic._internal"),
        ("msgspec._utils.get_class_annotations(cls)", "msgspec._utils"),
    ],
)
def test_each_way_to_name_a_fenced_part_is_found(source, name):
    assert FENCED.findall(source) == [name]
