"""Runs the containers of the Kubernetes examples as processes, in an environment that their Dockerfile has made."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.support.paths import ROOT

EXAMPLES = ROOT / "docs" / "examples" / "k8s"
WHEELS = ROOT / ".cache" / "kube" / f"wheels-{sys.implementation.cache_tag}"
POD_EXAMPLES = ("apply", "backup", "deployment", "finish", "follow", "job", "maintain")


def template_of(name: str) -> dict[str, Any]:
    """Return the template of an example's pods."""
    workload, *_ = yaml.safe_load_all((EXAMPLES / f"{name}.yaml").read_text())
    spec = workload["spec"]
    return spec.get("jobTemplate", {"spec": spec})["spec"]["template"]


def containers_of(name: str) -> list[dict[str, Any]]:
    """Return an example's containers in the order in which they run."""
    spec = template_of(name)["spec"]
    return [*spec.get("initContainers", ()), *spec["containers"]]


def instructions() -> list[tuple[str, str]]:
    """Return the instructions of the Dockerfile with their arguments."""
    return re.findall(r"^([A-Z]+) (.*)", (EXAMPLES / "Dockerfile").read_text(), re.MULTILINE)


def variables_of(container: dict[str, Any], pod: str) -> dict[str, str]:
    """Return the variables of a container in the pod of this name."""
    found: dict[str, str] = {}
    for variable in container.get("env", ()):
        if "value" in variable:
            found[variable["name"]] = expanded(variable["value"], found)
        else:
            assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
            found[variable["name"]] = pod
    return found


def expanded(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)


class Image(NamedTuple):
    """The working directory, the PATH and the default command of an image."""

    folder: Path
    path: str
    command: list[str]


def build_image(folder: Path) -> Image:
    """Follow the Dockerfile, with a new virtual environment for its base image. Packages come from `WHEELS`."""
    subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
    work, path = folder / "app", f"{folder / 'venv' / 'bin'}{os.pathsep}{os.defpath}"
    work.mkdir()
    for instruction, arguments in instructions():
        if instruction == "COPY":
            *sources, target = arguments.split()
            for source in sources:
                _copy(ROOT / source, work / target)
        elif instruction == "RUN":
            offline = {"PATH": path, "PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(WHEELS)}
            # Compiling all modules of all libraries would take most of the time.
            subprocess.run(arguments, shell=True, cwd=work, env=offline | {"PIP_COMPILE": "0"}, check=True)
        else:
            assert instruction in ("FROM", "WORKDIR", "USER", "CMD")
    return Image(work, path, json.loads(dict(instructions())["CMD"]))


def _copy(source: Path, target: Path) -> None:
    if source.is_dir():
        shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
    else:
        target.mkdir(exist_ok=True)
        shutil.copy(source, target)
