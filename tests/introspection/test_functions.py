"""The source of a function and the names that it uses are found without calling it."""

import pytest

from pytikv.introspection.functions import UNKNOWN, assignment_text, changed_names, references, source_text
from tests.model.description.sources import load


@pytest.fixture
def module(tmp_path, monkeypatch):
    return lambda source: load(source, tmp_path, monkeypatch)


def test_attributes_are_followed_only_through_modules_and_classes(module):
    found = module("import math\nTEXT = ''\nf = lambda row: (math.pi.real, TEXT.strip, int, row.real, later)")
    assert references(found.f) == [
        ("math.pi", found.math.pi),
        (".real", UNKNOWN),
        ("TEXT", ""),
        (".strip", UNKNOWN),
        ("int", int),
        (".real", UNKNOWN),
        ("later", UNKNOWN),
    ]


def test_an_attribute_is_followed_in_a_function_with_many_names(module):
    names = ", ".join(f"row.a{number}" for number in range(260))
    found = module(f"import math\nf = lambda row: ({names}, math.pi)")
    assert references(found.f)[-1] == ("math.pi", found.math.pi)


def test_each_function_of_a_line_has_its_own_source(module):
    found = module("def f(a=lambda: lambda x: x): return a\nouter = lambda: lambda y: y\ninner = lambda z: z\n")
    assert source_text(found.f()) == source_text(found.outer) != source_text(found.f)
    assert source_text(found.f()()) == source_text(found.inner) != source_text(found.outer)


def test_a_decorated_function_has_its_source_without_the_decorator(module):
    found = module("def same(f): return f\n@same\ndef f(a): return a\ndef g(b): return b\n")
    assert source_text(found.f) == source_text(found.g) is not None


def test_a_constant_has_all_its_assignments_unless_an_enclosing_variable_hides_it(module):
    def assigned(source, function="lambda: A"):
        return assignment_text(module(f"{source}\nf = {function}").f, "A")

    assert assigned("A: int\nA: int = 1") == assigned("B = A = 1") != assigned("A = 1\nA = A + 1")
    assert assigned("A: int") is assigned("A = 1", "(lambda A: lambda: A)(2)") is None


def test_names_that_functions_change_are_told_from_those_that_they_read(module):
    found = module("def f(o):\n a[0] = o.b[0] = read[0]\n c.add(o.d.pop())\n o.e += o.kept.get()\n")
    assert changed_names(found.f) == set("abcde")
