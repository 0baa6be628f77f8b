"""The limits for configuration documents, at each reader of YAML, JSON and TOML."""

import json
import tomllib

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.errors import ConfigError, InvalidArgument
from pytikv.k8s import kubeconfig
from pytikv.k8s.configs import read_config
from pytikv.k8s.plan import checked_overrides
from pytikv.k8s.yaml_documents import load_document
from pytikv.server.toml_file import load_toml
from pytikv.settings import documents, toml_lines
from pytikv.settings.documents import MAX_BYTES, MAX_DEPTH, MAX_NODES, LimitExceeded, check_limits, parse_toml, to_toml
from pytikv.tools.cli import project
from pytikv.tools.cli.failures import Failure

DEEP, MANY, LARGE = "more than 100 levels deep", "more than 100,000 keys and values", "larger than 8 MiB"


def aliases(first, repeat):
    """Return YAML in which each line has the value of the line before it, as `repeat` says."""
    lines = [f"a{at}: &a{at} " + repeat.replace("*", f"*a{at - 1}") for at in range(1, 120)]
    return "\n".join([f"a0: &a0 {first}", *lines])


YAML = {
    "flow": (lambda: "a: " + "[" * 900 + "]" * 900, DEEP),
    "block": (lambda: "".join(" " * at + "a:\n" for at in range(900)), DEEP),
    "json": (lambda: '{"a":' * 900 + "1" + "}" * 900, DEEP),
    "unclosed": (lambda: "[" * 200_000, DEEP),
    "cycle": (lambda: "a: &a [*a]", DEEP),
    "chain of aliases": (lambda: aliases("[]", "[*]"), DEEP),
    "aliases": (lambda: aliases("x", "[*, *, *, *, *, *, *, *, *]"), MANY),
    "merge keys": (lambda: aliases("{x: 1}", "{<<: [*, *]}"), MANY),
    "aliases of a string": (lambda: aliases("x" * 10_000, "[*, *]"), LARGE),
    "wide json": (lambda: json.dumps([0] * MAX_NODES), MANY),
    "file": (lambda: "#" * (MAX_BYTES + 1), LARGE),
    "base 60": (lambda: "a: 1" + ":1" * 1000, "a number of more than 1,000 characters"),
    "wrong tag": (lambda: "a: !!int secret", "a value does not fit its type$"),
    "wrong escape": (lambda: 'a: "\\UFFFFFFFF"', "a value does not fit its type$"),
}
TOML = {
    "arrays": (lambda: "a = " + "[" * 900 + "]" * 900, DEEP),
    "inline tables": (lambda: "a = " + "{a = " * 900 + "1" + "}" * 900, DEEP),
    "dotted key": (lambda: "a." * 100_000 + "a = 1", DEEP),
    "quoted header": (lambda: "[" + '"a".' * 100_000 + "a]", DEEP),
    "header and key": (lambda: "[" + "a." * 60 + "a]\n" + "a." * 60 + "a = 1", DEEP),
    "items": (lambda: "a = [" + "1," * (MAX_NODES + 1) + "]", MANY),
    "file": (lambda: "#" * (MAX_BYTES + 1), LARGE),
    "long number": (lambda: "a = " + "1" * 5000, "not valid TOML|cannot be read"),
}


@pytest.mark.parametrize("case", YAML)
@pytest.mark.parametrize("read", [load_document, kubeconfig.load])
def test_yaml_over_a_limit_is_refused(tmp_path, read, case):
    make, message = YAML[case]
    (path := tmp_path / "file.yaml").write_text(make())
    with pytest.raises(ConfigError, match=f"file.yaml .*{message}"):
        read(path)


@pytest.mark.parametrize("case", TOML)
def test_toml_over_a_limit_is_refused(tmp_path, monkeypatch, case):
    make, message = TOML[case]
    (path := tmp_path / "pyproject.toml").write_text(make())
    monkeypatch.chdir(tmp_path)
    for read, error in [
        (lambda: pytikv.connect("embedded://:memory:", config=path), ConfigError),
        (lambda: load_toml(str(path)), ConfigError),
        (lambda: project.setting("tables"), Failure),
        (lambda: read_config(make(), "pd_config"), InvalidArgument),
    ]:
        with pytest.raises(error, match=message):
            read()


@pytest.mark.parametrize("read", [checked_overrides, to_toml])
def test_mappings_over_a_limit_are_refused(read):
    cyclic, shared = {}, {}
    cyclic["a"] = cyclic
    for _ in range(40):
        shared = {"a": shared, "b": shared}
    for mapping, message in [(cyclic, DEEP), (shared, MANY), ({"a": ["x" * 10**6] * 9}, LARGE)]:
        with pytest.raises(InvalidArgument, match=message):
            read(mapping)


def test_the_deepest_document_is_read_in_each_format(tmp_path):
    document = 1
    for _ in range(MAX_DEPTH):
        document = {"a": document}
    for dump in (json.dumps, yaml.safe_dump):
        (path := tmp_path / "file").write_text(dump(document))
        assert checked_overrides(load_document(path)) == document
        path.write_text(dump([document]))
        with pytest.raises(ConfigError, match=DEEP):
            load_document(path)
    assert parse_toml(to_toml(document)) == document


def containers(inner):
    # An object that appears twice becomes an alias in YAML.
    twice = inner.map(lambda one: [one, {"again": one}])
    return twice | st.lists(inner, max_size=3) | st.dictionaries(st.text("ab.[", max_size=3), inner, max_size=3)


VALUES = st.recursive(st.integers(0, 9) | st.text("a.,=[]{}#'\"\\\n", max_size=6), containers, max_leaves=8)


@given(VALUES, st.integers(1, 40), st.integers(1, 6))
def test_yaml_with_aliases_has_the_limits_of_its_expansion(tmp_path_factory, value, nodes, depth):
    document = {"top": value}
    (path := tmp_path_factory.getbasetemp() / "aliases.yaml").write_text(yaml.safe_dump(document))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(documents, "MAX_NODES", nodes)
        patch.setattr(documents, "MAX_DEPTH", depth)
        try:
            check_limits(document)
        except LimitExceeded:
            with pytest.raises(ConfigError, match="the limit for a configuration"):
                load_document(path)
        else:
            assert load_document(path) == document


@given(VALUES)
def test_punctuation_in_toml_strings_is_no_structure(value):
    text = to_toml({"first": [0, value], "last": 1})
    assert parse_toml(text) == tomllib.loads(text)
    assert toml_lines.key_lines(text) == {("first",): 1, ("last",): text.count("\n")}


def test_each_toml_statement_is_parsed_once(monkeypatch):
    marks = "[{." * 200
    text = f"\n # {marks}\na = [\n" + "1, # ]\n" * 1000 + f"]\n\nb = '''\n{marks}''''\n"
    text += f'c = """\\"""\n{marks}""""\n  [d] # "\ne = \'\\\''
    assert parse_toml(text) == tomllib.loads(text)
    parsed, loads = [], tomllib.loads
    monkeypatch.setattr(tomllib, "loads", lambda text: parsed.append(text) or loads(text))
    assert toml_lines.key_lines(text) == {("a",): 3, ("b",): 1006, ("c",): 1008, ("d",): 1010, ("d", "e"): 1011}
    assert len(parsed) == 5
