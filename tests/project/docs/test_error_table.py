"""The table of errors agrees with the error classes."""

import re

import pytikv
import pytikv.backup
import pytikv.jobs
import pytikv.model
import pytikv.model.patterns
from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "reference" / "errors.md"


def test_the_table_holds_every_error() -> None:
    rows = dict(re.findall(r"^\| `([\w.]+)` \| (.*?) \|$", PAGE.read_text("utf-8"), re.MULTILINE))
    classes = {
        name: value
        for name in pytikv.__all__
        if isinstance(value := getattr(pytikv, name), type) and issubclass(value, pytikv.TikvError)
    }
    classes |= {
        f"model.{name}": value
        for name in pytikv.model.__all__
        if isinstance(value := getattr(pytikv.model, name), type) and issubclass(value, pytikv.TikvError)
    }
    classes |= {
        f"model.patterns.{name}": value
        for name in set(pytikv.model.patterns.__all__) - set(pytikv.model.__all__)
        if isinstance(value := getattr(pytikv.model.patterns, name), type) and issubclass(value, pytikv.TikvError)
    }
    classes |= {
        f"backup.{name}": value
        for name in pytikv.backup.__all__
        if isinstance(value := getattr(pytikv.backup, name), type) and issubclass(value, pytikv.TikvError)
    }
    classes |= {f"jobs.{name}": getattr(pytikv.jobs, name) for name in pytikv.jobs.__all__}
    assert set(rows) == set(classes) - {"TikvError"}
    for name, row in rows.items():
        retryable, outcome, advice = (cell.strip() for cell in row.split(" | "))
        assert advice
        if name != "BatchError":
            assert retryable == ("yes" if classes[name].retryable else "no"), name
            assert outcome == classes[name].outcome.name, name
