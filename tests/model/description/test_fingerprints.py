"""A fingerprint changes with what a function does, and not with its looks or the version of Python."""

import dataclasses
import enum
import functools
import itertools
import operator
import pathlib
import re
import threading
import types
import uuid

import pytest

from pytikv.model.description.stored_form import digest_of
from pytikv.model.inferred.description.fingerprint_parts import changed_labels
from pytikv.model.inferred.description.fingerprints import REVISION, fingerprint
from pytikv.model.inferred.description.releases import by_source, first_digest
from tests.model.description.sources import load
from tests.support.earlier_release import tables

SOURCE = '''\
import re
BASE = 10
RATE = BASE * 10
STARTED = 5.5
WORD = re.compile("a+")
calls = []
def rounded(amount):
    return round(amount, 2)
class Price:
    UNIT = "kr"
    def text(self):
        return f"{self.amount!r:>8} {self.UNIT}"
    def check(self, amount: float = 1):
        """Check it."""
        calls.append(STARTED)
        total = [rounded(one * RATE) for one in (amount, 1) if WORD.match("a")]
        return total, self.text()
first, second = (lambda row: row.a > 1), (lambda row: row.b > 1)
'''


@pytest.fixture
def printed(tmp_path, monkeypatch):
    def of(source):
        module = load(source, tmp_path, monkeypatch)
        module.calls.append(source)
        return fingerprint(module.Price.check, module.Price), fingerprint(module.second)

    return of


def test_fingerprints_are_the_same_in_every_python(printed):
    assert printed(SOURCE) == ("3202012223dc777d+2ef771558a64e558", "955538347101a959")


def test_a_fingerprint_that_was_stored_without_values_still_matches(printed):
    source = SOURCE.replace("5.5", "time.time()").replace("import re", "import re, time")
    stored = {"f": "aa5162f9399c82d0"}
    assert changed_labels(stored, {"f": printed(source)[0]}) == []
    assert changed_labels(stored, {"f": printed(source.replace("one * RATE", "one / RATE"))[0]}) == ["f"]


def test_descriptions_are_the_same_with_every_python_and_pydantic():
    described = [table.description for table, _ in tables() if not table.description.message]
    digests = list(map(first_digest, described))
    assert digests == ["b0707f4995307361", "a9a70fae48526541", "79686198b49da1d7", "1b6d5b5ec0869e2e"]
    # If these change, clients refuse unchanged classes unless REVISION is raised.
    assert (REVISION, [digest_of(by_source(one)) for one in described]) == (2, digests)


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Check it.", "Another text."),
        ("import re", "# A comment moves all lines.\nimport re"),
        ("total", "result"),
        ("amount: float", "amount: int"),
        ("(amount, 1)", "(\n amount,\n 1,\n)"),
        ("row.a > 1", "row.a > 2"),
        ("    UNIT =", "    def other(self): pass\n    UNIT ="),
    ],
)
def test_looks_and_other_code_do_not_count(printed, old, new):
    assert old in SOURCE
    assert printed(SOURCE.replace(old, new)) == printed(SOURCE)


@pytest.mark.long(after=2)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("one * RATE", "one / RATE"),
        ("BASE = 10", "BASE = 11"),
        ("amount, 2", "amount, 3"),
        ('"a+"', '"a*"'),
        ('"kr"', '"eur"'),
        (":>8", ":>9"),
        ("float = 1", "float = 2"),
        ("row.b > 1", "row.b >= 1"),
    ],
)
def test_code_counts_with_all_that_it_uses(printed, old, new):
    assert printed(SOURCE.replace(old, new)) != printed(SOURCE)


def test_bytecode_is_compared_only_within_one_python():
    plus, minus = (fingerprint(eval(f"lambda a, b: a {sign} b")) for sign in "+-")
    assert changed_labels({"f": plus}, {"f": minus}) == ["f"]
    assert changed_labels({"f": "cpython-30:0"}, {"f": minus}) == []


NESTED = """\
import dataclasses, enum
class Status(enum.Enum):
    NEW, HELD = 1, 2
    @property
    def is_open(self):
        return self.value < 2
@dataclasses.dataclass
class Line:
    LIMIT = 100
    amount: int
    def is_large(self):
        return self.amount > self.LIMIT
    def unused(self):
        return 7
@dataclasses.dataclass
class Order:
    status: Status
    lines: list[Line]
def is_listed(order):
    return order.status.is_open and any(line.is_large() for line in order.lines)
"""


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("old", "new", "counts"),
    [("< 2", "< 3", True), ("amount >", "amount >=", True), ("100", "200", True), ("return 7", "return 8", False)],
)
def test_the_methods_that_it_calls_on_fields_count(tmp_path, monkeypatch, old, new, counts):
    modules = [load(source, tmp_path, monkeypatch) for source in (NESTED, NESTED.replace(old, new))]
    before, after = (fingerprint(module.is_listed, module.Order) for module in modules)
    assert (before != after) == counts


WAYS_TO_BUILD = [
    "{name} = rules.OPEN",
    "{name} = ('new', *rules.OPEN)",
    "{name} = list(rules.OPEN)",
    "{name} = ()\n{name} += rules.OPEN",
    "{name} = set()\n{name}.update(rules.OPEN)",
    "def build(): return rules.OPEN\n{name} = build()",
    "{name} = {{one for one in enum.StrEnum('Status', rules.OPEN)}}",
    "if True: {name} = rules.OPEN",
]
WAYS_TO_READ = [
    "where = lambda row: row.status in {name}",
    "def helper(text): return text in {name}\nwhere = lambda row: helper(row.status)",
    "def where(row, known={name}): return row.status in known",
    "where = (lambda known: lambda row: row.status in known)({name})",
    "class Rules:\n {name} = {name}\n @classmethod\n def has(cls, text): return text in cls.{name}\n"
    "where = lambda row: Rules.has(row.status)",
    "class Status(str):\n @property\n def is_open(self): return self in {name}\n"
    "def parsed(text): return Status(text)\nwhere = lambda row: parsed(row.status).is_open",
    "class Settings: pass\nsettings = Settings()\nsettings.known = {name}\n"
    "where = lambda row: row.status in settings.known",
    "Known = enum.Enum('Known', sorted({name}))\nwhere = lambda row: any(one.name == row.status for one in Known)",
]


class Row:
    status: str


@pytest.mark.long
def test_a_constant_counts_by_its_value_however_it_is_built_and_read(tmp_path, monkeypatch):
    def printed(source, *states):
        rules = load(f"OPEN = {states}", tmp_path, monkeypatch)
        module = load(f"import enum, {rules.__name__} as rules\n{source}\n", tmp_path, monkeypatch)
        return {"f": fingerprint(module.where, Row)}

    # Each way to build and each way to read occurs with both names.
    ways = [(build, WAYS_TO_READ[0]) for build in WAYS_TO_BUILD]
    ways += zip(itertools.cycle(WAYS_TO_BUILD), WAYS_TO_READ[1:])
    for (build, read), name in itertools.product(ways, ["ACTIVE", "active"]):
        source = f"{build}\n{read}".format(name=name)
        first = printed(source, "held")
        assert first == printed(source, "held"), source
        assert changed_labels(first, printed(source, "held", "late")) == ["f"], source


@pytest.mark.parametrize(
    ("state", "change"),
    [
        ("CACHE = {}", "CACHE[row] = 1"),
        ("seen = set()", "seen.add(row)"),
        ("count = 0", "global count; count += 1"),
        ("class Calls: count = 0", "Calls.count += 1"),
        ("class Ids:\n def take(self): self.last = self.last + 1\nids = Ids()\nids.last = 0", "ids.take()"),
    ],
)
def test_what_functions_change_does_not_count(tmp_path, monkeypatch, state, change):
    module = load(f"{state}\ndef where(row): {change}\n", tmp_path, monkeypatch)
    before = fingerprint(module.where, Row)
    module.where(1)
    assert fingerprint(module.where, Row) == before


def test_the_code_of_a_library_class_does_not_count(monkeypatch):
    owner = dataclasses.make_dataclass("Row", [("token", uuid.UUID)])

    def short(row):
        return row.token.hex[:4]

    before = fingerprint(short, owner)
    monkeypatch.setattr(uuid.UUID, "hex", property(lambda token: "another release of Python"))
    assert fingerprint(short, owner) == before


@dataclasses.dataclass
class Limit:
    size: int = 0


def test_values_that_differ_have_different_fingerprints():
    values = [None, 1, "1", 1.0, [1], {1}, {1: 1}, {1: 2}, re.compile("a"), re.compile("a", re.IGNORECASE)]
    values += [*enum.Enum("Kind", "A B"), int, float, abs, len, Limit(), Limit(1), threading.Event(), object()]
    values += [functools.partial(round, ndigits=digits) for digits in (1, 2)]
    values += [operator.itemgetter(1), operator.itemgetter(2), pathlib.PurePath("a"), pathlib.PurePath("b")]
    values += [property(abs), property(abs, len), staticmethod(min), classmethod(max), functools.cache(sum)]
    assert len(set(map(fingerprint, values))) == len(values)


def test_order_private_attributes_and_further_defaults_do_not_count():
    @dataclasses.dataclass
    class Later(Limit):
        _cache: int = 0
        note: str | None = ""
        unit: str = "m"

    assert fingerprint(Limit(1)) == fingerprint(Later(1, 2, None))
    assert fingerprint({"a": 0, "b": 0}) == fingerprint({"b": 0, "a": 0})
    assert fingerprint(types.MethodType(abs, 1)) == fingerprint(functools.cached_property(abs)) == fingerprint(abs)


def test_an_object_that_cannot_be_looked_at_counts_by_its_class():
    class Proxy:
        def __getattr__(self, name):
            raise RuntimeError("outside of a request")

    assert fingerprint(Proxy()) == fingerprint(Proxy()) != fingerprint(None)


def test_a_function_may_use_itself_and_a_variable_that_has_no_value_yet():
    def count(number):
        return number and count(number - step)

    before = fingerprint(count)
    step = 1
    assert fingerprint(count) != before


def test_without_an_owner_only_what_is_fixed_counts():
    def closure(value):
        return fingerprint(lambda: value)

    def with_global(name, value):
        return fingerprint(eval(f"lambda: {name}", {name: value}))

    assert closure((1,)) != closure((2,))
    assert closure([1]) == closure([2]) == closure(int)
    assert with_global("LIMIT", [1]) != with_global("LIMIT", [2])
    assert with_global("limit", 1) == with_global("limit", 2)
    assert with_global("helper", abs) == with_global("helper", len)


def test_a_function_whose_file_is_damaged_counts_by_its_bytecode_without_its_docstring(tmp_path):
    def printed(docstring, result):
        names = {}
        exec(compile(f"def f():\n '{docstring}'\n return {result}", tmp_path / "edited.py", "exec"), names)
        return fingerprint(names["f"])

    (tmp_path / "edited.py").write_text("def f(:")
    assert printed("One.", 1000) == printed("Other.", 1000) != printed("One.", 2000)
    assert changed_labels({"f": "0"}, {"f": printed("", 1)}) == changed_labels({"f": printed("", 1)}, {}) == ["f"]


CALLABLE = '''\
import dataclasses
class Base(Exception):
    def clean(self, text, *, width=8): return text.strip()
@dataclasses.dataclass(order=False)
class Rule(Base):
    """A rule."""
    limit = 10
    unset = None
    @property
    def double(self): return self.limit * 2
    @staticmethod
    def half(number): return number / 3
    def __call__(self, text): return text
'''


def test_a_class_of_the_program_counts_with_its_own_members_and_its_bases(tmp_path, monkeypatch):
    def printed(old, new):
        return fingerprint(load(CALLABLE.replace(old, new), tmp_path, monkeypatch).Rule)

    unchanged = printed("", "")
    for edit in [("strip", "lower"), ("=8", "=9"), ("10", "11"), ("* 2", "* 4"), ("/ 3", "/ 5"), ("Exception", "dict")]:
        assert printed(*edit) != unchanged, edit
    for edit in [("A rule", "A check"), ("order=False", "order=True"), ("unset", "other")]:
        assert printed(*edit) == unchanged, edit
