"""`tools/lock.py` refuses a package that a supported machine would have to compile."""

import importlib

import pytest

from tests.support.paths import ROOT

PLATFORMS = ("manylinux2014_x86_64", "manylinux_2_28_aarch64", "macosx_11_0_universal2")
FOR_ALL = [f"cp311-abi3-{platform}" for platform in PLATFORMS]
UNTIL_3_14 = [f"cp3{minor}-cp3{minor}-{platform}" for minor in range(11, 15) for platform in PLATFORMS]


@pytest.mark.parametrize(
    ("tags", "marker", "lacking"),
    [
        (["py3-none-any"], None, None),
        (FOR_ALL, None, None),
        ([], None, "Python"),
        (UNTIL_3_14, None, "3.15"),
        (UNTIL_3_14, "python_full_version < '3.15'", None),
        ([*UNTIL_3_14, *(f"cp315-cp315t-{platform}" for platform in PLATFORMS)], None, "3.15"),
        ([*FOR_ALL[::2], "cp311-abi3-musllinux_1_2_aarch64"], None, "Linux aarch64"),
        ([*FOR_ALL[:2], "cp311-abi3-macosx_11_0_arm64"], None, "Darwin x86_64"),
        (FOR_ALL[:2], "sys_platform == 'linux'", None),
    ],
)
def test_the_check_names_each_machine_without_a_wheel(monkeypatch, tmp_path, capsys, tags, marker, lacking):
    monkeypatch.syspath_prepend(ROOT / "tools")
    wheels = importlib.import_module("wheels")
    lines = ["[[packages]]", 'name = "fast"', 'version = "1.0"']
    if marker:
        lines.append(f'marker = "{marker}"')
    lines += [f'[[packages.wheels]]\nurl = "files/fast-1.0-{tag}.whl"' for tag in tags]
    (tmp_path / "pylock.toml").write_text("\n".join(lines))

    status = wheels.main(str(tmp_path / "pylock.toml"))
    expected = ", ".join(str(machine) for machine in wheels.machines() if lacking and lacking in str(machine))
    assert (status, capsys.readouterr().err) == ((1, f"fast 1.0 has no wheel for {expected}\n") if lacking else (0, ""))
