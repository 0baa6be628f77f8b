"""The command that runs the tests of a release sets aside private names, and hides no break of a public one."""

import runpy

import pytest

from tests.support.paths import ROOT

TOOL = runpy.run_path(str(ROOT / "tools" / "release_tests.py"))
PUBLIC = {"pytikv", "pytikv.model", "Table", "Gone", "put"}


def test_only_private_imports_follow_the_source():
    rewriter = TOOL["ImportRewriter"](PUBLIC, {"pytikv.old": "pytikv.calls.blocks"}, {"Gone": ["pytikv.errors"]})
    source = "from pytikv.old import (\n    set_block, lost)\nfrom pytikv.model import Gone"
    assert rewriter.rewrite(source).splitlines() == [
        "from pytikv.calls.blocks import set_block as set_block; pass",
        "",
        "from pytikv.model import Gone",
    ]


@pytest.mark.parametrize(
    ("error", "verdict"),
    [
        ("AttributeError: 'Table' object has no attribute '_rows'", "set aside"),
        ("ModuleNotFoundError: No module named 'pytikv.old'", "set aside"),
        ("NameError: name 'lost' is not defined", "set aside"),
        ("TypeError: Walk.run() takes 2 positional arguments", "set aside"),
        ("AttributeError: 'Table' object has no attribute 'put'", "failed"),
        ("AttributeError: 'WriteConflict' object has no attribute '__notes__'", "failed"),
        ("ModuleNotFoundError: No module named 'pytikv.model'", "failed"),
        ("TypeError: Table.put() got an unexpected keyword argument 'x'", "failed"),
        ("assert 1 == 2", "failed"),
    ],
)
def test_the_verdict_on_a_failure(tmp_path, error, verdict):
    report = tmp_path / "report.xml"
    report.write_text(f"<testsuite><testcase/><testcase><failure>E   {error}</failure></testcase></testsuite>")
    assert [found for found, _ in TOOL["verdicts"](report, PUBLIC)] == ["passed", verdict]
