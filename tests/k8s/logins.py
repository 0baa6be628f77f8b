"""A login program for a kubeconfig, and a request that shows who is logged in."""

import json
import sys
from pathlib import Path
from typing import Any

from pytikv.k8s import OperatorClient, Resource


def login(folder: Path, version: str, *answers: dict[str, Any]) -> dict[str, Any]:
    """Return a user whose login program returns these responses, one per run."""
    for number, answer in enumerate(answers):
        (folder / f"answer{number}").write_text(
            json.dumps({"apiVersion": f"client.authentication.k8s.io/{version}", "status": answer})
        )
    program = folder / "login.py"
    program.write_text(
        "import json, os, pathlib\n"
        "info = json.loads(os.environ['KUBERNETES_EXEC_INFO'])\n"
        "assert info['spec']['cluster']['server'].startswith('https://'), info\n"
        "here = pathlib.Path(__file__).parent\n"
        "runs = here / 'runs'\n"
        "number = int(runs.read_text()) if runs.exists() else 0\n"
        "runs.write_text(str(number + 1))\n"
        "print((here / f'answer{number}').read_text())\n"
    )
    return {
        "exec": {
            "apiVersion": f"client.authentication.k8s.io/{version}",
            "command": sys.executable,
            "args": [str(program)],
            "provideClusterInfo": True,
        }
    }


class Review(Resource, api_version="authentication.k8s.io/v1", kind="SelfSubjectReview", is_namespaced=False):
    """The user that the server recognizes."""


def ask(k8s: OperatorClient) -> str:
    return str(k8s.resources(Review).create(Review()).raw["status"]["userInfo"]["username"])
