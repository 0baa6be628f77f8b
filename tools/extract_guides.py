"""Write the Python examples of the README and the docs to build/guides, where `make type` checks them.

Each page becomes a module with its examples on their lines, so an error in `howto_tls.py:12` is in line 12 of
`docs/howto/tls.md`. Run it as `python -m tools.extract_guides`.
"""

import re
import shutil
from pathlib import Path

from tests.project.docs.examples import blocks, with_python

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "build" / "guides"


def source_of(page: Path) -> str:
    source = ""
    for block in blocks(page, "python"):
        source += "\n" * (block.line - source.count("\n") - 1) + block.text
    return source


def main() -> None:
    shutil.rmtree(OUT, ignore_errors=True)
    OUT.mkdir(parents=True)
    (OUT / "__init__.py").touch()
    for page in with_python([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")], "python"):
        name = re.sub(r"\W", "_", page.relative_to(ROOT).with_suffix("").as_posix().removeprefix("docs/"))
        (OUT / f"{name}.py").write_text(source_of(page))


if __name__ == "__main__":
    main()
