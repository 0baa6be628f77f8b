"""Install what `tests/k8s` needs into `.cache/kube`: a Kubernetes API server, kubectl, and TiDB Operator's CRDs.
It also downloads the packages of the examples' Dockerfile, so that their test needs no network.

`kube-apiserver`, `etcd` and `kubectl` are installed from conda-forge with `micromamba`, so that their versions match.
Without micromamba they are taken from PATH. Go is needed for two things: controller-gen generates the CRDs of operator
v1 from the operator's Go types (`tests/k8s/crds/go.mod`), and the program `judge` checks a TidbCluster with the
operator's own rules. If something cannot be installed, the reason is printed, and the tests that need it are skipped.

    python tools/kube.py
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
HOME = ROOT / ".cache" / "kube"
WHEELS = HOME / f"wheels-{sys.implementation.cache_tag}"
PROGRAMS = ("kube-apiserver", "etcd", "kubectl")
PACKAGES = ("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
CONTROLLER_GEN = "sigs.k8s.io/controller-tools/cmd/controller-gen@v0.23.0"
API_TYPES = "github.com/pingcap/tidb-operator/pkg/apis/pingcap/v1alpha1"
CRD_OPTIONS = "crd:crdVersions=v1,allowDangerousTypes=true,maxDescLen=0"
# The flags of interop/programs.py, so that Go can reuse the packages that it compiled there.
GO_FLAGS = ("-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")


def install_programs() -> str:
    """Return why the programs are missing, or an empty text."""
    if all((HOME / "env" / "bin" / name).exists() for name in PROGRAMS):
        return ""
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        missing = [name for name in PROGRAMS if shutil.which(name) is None]
        return f"there is no micromamba to install {', '.join(missing)}" if missing else ""
    verb = "install" if (HOME / "env" / "conda-meta").is_dir() else "create"
    command = [micromamba, verb, "--yes", "--quiet", "--prefix", str(HOME / "env"), "--channel", "conda-forge"]
    done = subprocess.run([*command, *PACKAGES], check=False)
    return "" if done.returncode == 0 else f"micromamba could not install {', '.join(PACKAGES)}"


def make_crds() -> str:
    """Return why the CRDs are missing, or an empty text."""
    crds = HOME / "crds"
    judge = HOME / "bin" / "judge"
    if crds.is_dir() and judge.exists():
        return ""
    go = shutil.which("go")
    if go is None:
        return "generating the CRDs of TiDB Operator needs Go"
    environment = {**os.environ, "GOBIN": str(HOME / "bin")}
    made = HOME / "crds.new"
    generate = [str(HOME / "bin" / "controller-gen"), CRD_OPTIONS, f"paths={API_TYPES}", f"output:crd:dir={made}"]
    build = [go, "build", *GO_FLAGS, "-o", str(judge), "./judge"]
    for command in ([go, "install", *GO_FLAGS, CONTROLLER_GEN], generate, build):
        if subprocess.run(command, cwd=ROOT / "tests" / "k8s" / "crds", env=environment, check=False).returncode:
            return "the CRDs of TiDB Operator could not be generated"
    shutil.rmtree(crds, ignore_errors=True)
    made.rename(crds)
    return ""


def download_wheels() -> str:
    """Return why the packages that the Dockerfile installs are missing, or an empty text."""
    dockerfile = (ROOT / "docs" / "examples" / "k8s" / "Dockerfile").read_text()
    installed = re.findall(r"pip install --no-cache-dir (.*?) &&", dockerfile)[0].replace("./build", str(ROOT))
    builders = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    with tempfile.TemporaryDirectory() as folder:
        # An environment that uv has made has no pip.
        if subprocess.run([sys.executable, "-m", "venv", f"{folder}/venv"], check=False).returncode:
            return "this Python cannot make an environment with pip"
        download = [f"{folder}/venv/bin/pip", "download", "--quiet", "--dest", f"{folder}/wheels"]
        if subprocess.run([*download, *shlex.split(installed), *builders], check=False).returncode:
            return "pip could not download the packages of the Dockerfile"
        shutil.rmtree(WHEELS, ignore_errors=True)
        shutil.move(f"{folder}/wheels", WHEELS)
    return ""


def main() -> int:
    """Install what is missing. The exit code is 0 even if that is not possible."""
    HOME.mkdir(parents=True, exist_ok=True)
    for reason in filter(None, (install_programs(), make_crds(), download_wheels())):
        print(f"tests/k8s will be skipped: {reason}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
