"""Prove that a change to Python files touches only comments, docstrings and layout, by comparing syntax trees.

    python tools/same_code.py               # the working tree against HEAD
    python tools/same_code.py COMMIT        # a commit against its parent
    python tools/same_code.py OLD..NEW      # two commits

It prints the files whose code differs, and exits with 1 if there are any. Files in other languages are ignored.
A docstring is any string that stands alone as a statement, so the descriptions of attributes count too.
"""

import argparse
import ast
import subprocess
import sys
from pathlib import Path


class _DropDocstrings(ast.NodeTransformer):
    def visit_Expr(self, node: ast.Expr) -> ast.Expr | None:
        is_docstring = isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)
        return None if is_docstring else node

    def visit_Pass(self, node: ast.Pass) -> None:
        # A body that loses its docstring may need `pass` instead.
        return None


def code_of(source: bytes) -> str:
    """Return a dump of the syntax tree without docstrings and positions."""
    return ast.dump(_DropDocstrings().visit(ast.parse(source)))


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], check=True, stdout=subprocess.PIPE).stdout


def changed_files(old: str, new: str | None) -> list[tuple[str, str]]:
    """Return git's status letter and the path of each changed Python file. If `new` is None, use the working tree."""
    commits = [old] if new is None else [old, new]
    python_files = ["--", ":/*.py", ":/*.pyi"]
    words = git("diff", "--name-status", "--no-renames", "-z", *commits, *python_files).decode().split("\0")[:-1]
    changes = list(zip(words[::2], words[1::2], strict=True))
    if new is None:
        untracked = git("ls-files", "--others", "--exclude-standard", "--full-name", "-z", *python_files)
        changes += [("A", path) for path in untracked.decode().split("\0")[:-1]]
    return changes


def read(commit: str | None, path: str) -> bytes:
    if commit is not None:
        return git("show", f"{commit}:{path}")
    root = Path(git("rev-parse", "--show-toplevel").decode().strip())
    return (root / path).read_bytes()


def commits_of(revision: str | None) -> tuple[str, str | None]:
    """Return the old and the new commit. None stands for the working tree."""
    if revision is None:
        return "HEAD", None
    old, dots, new = revision.partition("..")
    return (old or "HEAD", new or "HEAD") if dots else (f"{revision}^", revision)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("revision", nargs="?", help="COMMIT or OLD..NEW; by default, the working tree")
    old, new = commits_of(parser.parse_args().revision)
    changes = changed_files(old, new)
    different = 0
    for status, path in changes:
        before = b"" if status == "A" else read(old, path)
        after = b"" if status == "D" else read(new, path)
        if code_of(before) != code_of(after):
            print(f"the code differs: {path}")
            different += 1
    print(f"{len(changes) - different} of {len(changes)} changed Python files have the same code")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
