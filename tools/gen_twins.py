"""Generate the public methods of each twin from the class that does the work.

A generated method has the signature and docstring of its original, and forwards the call. Everything else in the
twin's file stays as it is: private and special methods, and what a comment `# By hand: reason` marks.

* At the start of a body, the comment keeps the body. Signature and docstring are still generated.
* Above a method, the comment keeps the whole method. The names and defaults of its parameters are checked.
"""

import ast
import dataclasses
import functools
import itertools
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

BY_HAND = "# By hand:"
Function = ast.FunctionDef | ast.AsyncFunctionDef

# Pairs of a pattern and its replacement, which turn the annotations of an original into those of its twin.
Renames = tuple[tuple[str, str], ...]
TO_BLOCKING: Renames = (
    (r"^Coroutine\[Any, Any, (.*)\]$", r"\1"),
    (r"^AsyncGenerator\[(.*)\]$", r"Iterator[\1]"),
    (r"^Connecting\[(.*)\]$", r"\1"),
    (r"\bAwaitable\[(\w+)\]", r"\1"),
    (r"\bAsyncReader\b", "BlockingReader"),
    (r"\bAsync(?=[A-Z])", ""),
)
TO_ASYNCIO: Renames = ((r"\bLocal(?=[A-Z])", "AsyncLocal"),)

CLIENT_RESULTS = {
    "Self": "type(self)({}, self._rt)",
    "BatchWriter": "BatchWriter({}, self._rt)",
    "RawBatchWriter": "RawBatchWriter({}, self._rt)",
}
CLIENT_ARGUMENTS = {
    "Iterable[": "listed({})",
    "Mapping[bytes, bytes] | Iterable[": "listed({})",
    "PairsArgument": "listed({})",
}


@dataclasses.dataclass(frozen=True)
class Twin:
    """The class `name` in `file`, with the methods of `original` (`file:class`), except the `hidden` ones.

    The other fields are templates of code.
    """

    file: str
    name: str
    original: str
    hidden: tuple[str, ...] = ()
    is_asyncio: bool = False
    """Whether the original is the blocking class. Then all methods of the twin are coroutines."""
    core: str = "self._core"
    """The original object."""
    run: str = "self._rt.run({function}({arguments}))"
    """Waits for a method of the original."""
    results: Mapping[str, str] = dataclasses.field(default_factory=CLIENT_RESULTS.copy)
    """Convert a result whose annotation in the twin begins with the key."""
    arguments: Mapping[str, str] = dataclasses.field(default_factory=CLIENT_ARGUMENTS.copy)
    """Convert an argument whose annotation in the original begins with the key."""
    constructor: str = ""
    """For a class that users call: the body of `__init__`. Its signature and the class's docstring are generated."""

    def annotation(self, original: ast.AST | None) -> str:
        return translated(original, TO_ASYNCIO if self.is_asyncio else TO_BLOCKING)


k8s_twin = functools.partial(
    Twin,
    "k8s/blocking.py",
    run="drive({function}({arguments}))",
    results={"Resources[": "Resources({})", "Iterator[": "_each({})"},
)
# A local cluster starts and signals processes, which blocks. So its asyncio classes are the ones that forward.
cluster_twin = functools.partial(
    Twin,
    "cluster/asynchronous.py",
    is_asyncio=True,
    core="self.server",
    run="await asyncio.to_thread({function}, {arguments})",
    results={
        "AsyncLocalServer": "AsyncLocalServer({})",
        "AsyncLocalStore": "AsyncLocalStore({})",
        "list[AsyncLocalServer]": "[AsyncLocalServer(server) for server in {}]",
        "list[AsyncLocalStore]": "[AsyncLocalStore(store) for store in {}]",
    },
    arguments={"LocalStore": "{}.server", "Iterable[LocalStore]": "[store.server for store in {}]"},
)

TWINS = (
    Twin("client/blocking_base.py", "BlockingBase", "client/base.py:AsyncBase"),
    Twin("client/scans.py", "Scans", "client/scans.py:AsyncScans"),
    Twin("client/raw/blocking.py", "RawClient", "client/raw/client.py:AsyncRawClient"),
    Twin(
        "client/raw/batch_writer.py",
        "RawBatchWriter",
        "client/raw/batch_writer.py:AsyncRawBatchWriter",
        hidden=("add_put", "add_delete"),
    ),
    Twin(
        "client/txn/batches/record_batches.py",
        "BatchWriter",
        "client/txn/batches/record_batches.py:AsyncBatchWriter",
        hidden=("add", "add_delete", "add_with_id", "is_full"),
    ),
    Twin("client/txn/admin/blocking.py", "Administration", "client/txn/admin/facade.py:AsyncAdministration"),
    Twin("client/txn/blocking/client.py", "TransactionClient", "client/txn/client.py:AsyncTransactionClient"),
    Twin("client/txn/blocking/snapshot.py", "Snapshot", "client/txn/snapshot.py:AsyncSnapshot"),
    Twin("client/txn/blocking/transaction.py", "Transaction", "client/txn/transaction.py:AsyncTransaction"),
    Twin("client/watch/blocking.py", "Watch", "client/watch/watch.py:AsyncWatch"),
    k8s_twin("Resources", "k8s/resources.py:AsyncResources"),
    k8s_twin("OperatorClient", "k8s/client.py:AsyncOperatorClient", constructor=BY_HAND),
    cluster_twin("AsyncLocalServer", "cluster/servers.py:LocalServer"),
    cluster_twin("AsyncLocalStore", "cluster/servers.py:LocalStore"),
    cluster_twin(
        "AsyncLocalCluster",
        "cluster/local.py:LocalCluster",
        core="self.cluster",
        constructor="self.cluster = LocalCluster({})",
    ),
)


def files(package: Path) -> Iterator[tuple[Path, str]]:
    """Yield each file that has twins, with its new text."""
    for file, group in itertools.groupby(TWINS, lambda twin: twin.file):
        twins = list(group)
        text = (package / file).read_text(encoding="utf-8")
        for twin in twins:
            text = with_methods(text, twin, package)
        yield package / file, with_header(text, twins)


def with_header(text: str, twins: list[Twin]) -> str:
    sources = [f"#   {twin.name} from {twin.original}\n" for twin in twins]
    header = '# `make generate` writes the public methods of these classes, except what is marked "By hand":\n'
    return "".join([header, *sources, re.sub(r"\A(#.*\n)*", "", text)])


class Source:
    """A class in the text of a module."""

    def __init__(self, text: str, name: str) -> None:
        self.lines = text.splitlines(keepends=True)
        self.module = ast.parse(text)
        (self.node,) = (node for node in self.module.body if isinstance(node, ast.ClassDef) and node.name == name)

    def between(self, before: ast.stmt, last: ast.stmt) -> str:
        """Return the lines after the statement `before`, up to the end of `last`."""
        return "".join(self.lines[before.end_lineno : last.end_lineno])

    def docstring(self, node: Function | ast.ClassDef) -> str:
        return "".join(self.lines[node.body[0].lineno - 1 : node.body[0].end_lineno]) if ast.get_docstring(node) else ""


def generated_methods(twin: Twin, source: Source) -> dict[str, Function]:
    """Return the methods of a class that belong to the interface of `twin`."""
    methods = {node.name: node for node in source.node.body if isinstance(node, Function)}
    public = {name for name in methods if not name.startswith("_")} | ({"__init__"} if twin.constructor else set())
    return {name: node for name, node in methods.items() if name in public and name not in twin.hidden}


def with_methods(text: str, twin: Twin, package: Path) -> str:
    """Return the text of a module with new methods in the class of `twin`."""
    old = Source(text, twin.name)
    members = old.node.body
    code = {node: old.between(before, node) for before, node in itertools.pairwise(members)}
    present = {name: (node, code.pop(node)) for name, node in generated_methods(twin, old).items()}
    file, class_name = twin.original.split(":")
    source = Source((package / file).read_text(encoding="utf-8"), class_name)
    written = {
        name: method(twin, original, source.docstring(original), *present.pop(name, ()))
        for name, original in generated_methods(twin, source).items()
    }
    docstring = source.docstring(source.node) if twin.constructor else old.docstring(old.node)
    own = [lines for _, lines in present.values() if BY_HAND in lines]
    head, tail = old.lines[: members[0].lineno - 1], old.lines[old.node.end_lineno :]
    return "".join([*head, docstring, written.pop("__init__", ""), *code.values(), *own, *written.values(), *tail])


def method(twin: Twin, original: Function, docstring: str, old: Function | None = None, old_code: str = "") -> str:
    """Return the twin of a method. `old` and `old_code` are the twin's present method, if it has one."""
    if old is not None and old_code.lstrip().startswith(BY_HAND):
        if parameters(old) != parameters(original):
            raise SystemExit(f"{twin.file}: {twin.name}.{old.name} needs the parameters of its original")
        return old_code
    _, mark, by_hand = old_code.partition(BY_HAND)
    body = mark + by_hand if mark else forwarding(twin, original)
    decorators = [name for name in map(ast.unparse, original.decorator_list) if name in ("property", "classmethod")]
    marks = "".join(f"    @{name}\n" for name in decorators)
    keyword = "async def" if twin.is_asyncio and waits(twin, original) else "def"
    signature = f"({twin.annotation(original.args)}) -> {twin.annotation(original.returns)}"
    return f"\n{marks}    {keyword} {original.name}{type_parameters(original)}{signature}:\n{docstring}        {body}"


def forwarding(twin: Twin, original: Function) -> str:
    """Return the statement that calls the original and returns its result."""
    function, passed = f"{twin.core}.{original.name}", ", ".join(arguments(original, twin.arguments))
    if original.name == "__init__":
        value = twin.constructor.format(passed)
    elif waits(twin, original):
        # Without arguments, a comma would remain, and ruff would then break the line.
        value = twin.run.format(function=function, arguments=passed).replace(", )", ")")
    else:
        value = function if is_property(original) else f"{function}({passed})"
    returns = twin.annotation(original.returns)
    value = next((wrap.format(value) for kind, wrap in twin.results.items() if returns.startswith(kind)), value)
    return f"{value}\n" if returns == "None" else f"return {value}\n"


def waits(twin: Twin, original: Function) -> bool:
    """Return whether the asyncio form of a method is a coroutine."""
    if twin.is_asyncio:
        return original.name != "__init__" and not is_property(original)
    return isinstance(original, ast.AsyncFunctionDef) and not twin.annotation(original.returns).startswith("Iterator[")


def is_property(function: Function) -> bool:
    return "property" in map(ast.unparse, function.decorator_list)


def translated(annotation: ast.AST | None, renames: Renames) -> str:
    text = "None" if annotation is None else ast.unparse(annotation)
    for pattern, replacement in renames:
        text = re.sub(pattern, replacement, text)
    return text


def type_parameters(function: Function) -> str:
    return f"[{', '.join(map(ast.unparse, function.type_params))}]" if function.type_params else ""


def parameters(function: Function) -> list[str]:
    """Return the parameters of a function without their annotations, and then their defaults."""
    given = function.args
    defaults = [ast.unparse(default) if default else "" for default in (*given.defaults, *given.kw_defaults)]
    return [*arguments(function, {}), *defaults]


def arguments(function: Function, conversions: Mapping[str, str]) -> Iterator[str]:
    """Yield the arguments of a call that passes on all parameters of a method, except `self`."""

    def value(parameter: ast.arg) -> str:
        annotation = translated(parameter.annotation, ())
        wraps = (wrap for kind, wrap in conversions.items() if annotation.startswith(kind))
        return next(wraps, "{}").format(parameter.arg)

    given = function.args
    yield from map(value, [*given.posonlyargs, *given.args][1:])
    if given.vararg:
        yield f"*{given.vararg.arg}"
    yield from (f"{one.arg}={value(one)}" for one in given.kwonlyargs)
    if given.kwarg:
        yield f"**{given.kwarg.arg}"
