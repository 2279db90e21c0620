"""Conda files with local channels, for micromamba, and for mamba and conda if the host has them."""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from meshflow.environments import conda
from meshflow.environments.builds import make
from meshflow.environments.locks import lock
from meshflow.errors import UsageError
from tests.environments.packages import conda_package, wheel
from tests.skips import needs_program

pytestmark = [pytest.mark.slow, needs_program("micromamba")]


@pytest.fixture(autouse=True, params=["micromamba", *filter(shutil.which, ("mamba", "conda"))])
def program(request, project, monkeypatch):
    settings = "channels: []\ndefault_channels: []\nnotify_outdated_conda: false\nnumber_channel_notices: 0\n"
    (Path.home() / ".condarc").write_text(settings)
    monkeypatch.setattr(conda, "find_program", lambda name: "")
    monkeypatch.setenv("MAMBA_EXE", shutil.which(request.param))
    return request.param


def built_text(project, root, name="bin/tool"):
    (path,) = Path(make(lock(project / "e.yml", "", runs_functions=False), root).prefix).glob(name)
    return path.read_text()


@pytest.mark.parametrize("channel", ["t", "t/a-folder-with-a-long-name/channel"])
def test_a_folder_named_t_is_no_token(project, root, channel, program):
    conda_package(project / channel, "tool", "1.0", {"bin/tool": "one"})
    (project / "e.yml").write_text(f"channels: [./{channel}]\ndependencies: [tool]\n")
    if (program, channel) == ("conda", "t"):
        with pytest.raises(UsageError, match="conda cannot read a channel named t"):
            built_text(project, root)
    else:
        assert built_text(project, root) == "one"


@pytest.mark.skipif(os.path.exists("/proc/driver/nvidia"), reason="this host has a GPU")
def test_the_gpus_of_the_nodes_can_be_stated(project, root, monkeypatch, caplog):
    conda_package(project / "channel", "tool", "1.0", {"bin/tool": "cpu"})
    conda_package(project / "channel", "tool", "1.1", {"bin/tool": "gpu"}, ["__cuda >=12"])
    (project / "e.yml").write_text("channels: [./channel]\ndependencies: [tool]\n")
    assert built_text(project, root) == "cpu"
    assert "no GPU build of tool" in caplog.text
    with monkeypatch.context() as patch:
        patch.setenv("CONDA_OVERRIDE_CUDA", "12.4")
        lock(project / "e.yml", "", runs_functions=False)
    assert built_text(project, root) == "gpu"


BACKEND = """\
import os, shutil, subprocess
def build_wheel(folder, *_, **__):
    assert subprocess.check_output("tool-config").strip() == b"2"
    return os.path.basename(shutil.copy("binding-1-py3-none-any.whl", folder))
"""


def test_the_pip_section_is_built_in_the_activated_environment(project, root):
    python = os.path.realpath(sys.executable)
    files = {"bin/tool-config": "#!/bin/sh\necho $GAIN"}
    files["bin/.pip-post-link.sh"] = f'"{python}" -m venv --without-pip "$PREFIX"'
    conda_package(project / "channel", "pip", "1.0", files)
    conda_package(project / "channel", "python", "3.11.0", {"share/python": ""})
    source = wheel(project / "binding-1", "binding", "1").parent
    (source / "backend.py").write_text(BACKEND)
    (source / "pyproject.toml").write_text(
        "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']"
    )
    with tarfile.open(project / "binding-1.tar.gz", "w:gz") as archive:
        archive.add(source, source.name)
    (project / "e.yml").write_text(
        "channels: [./channel]\ndependencies: [pip: [./binding-1.tar.gz]]\nvariables: {GAIN: 2}"
    )
    assert "__version__" in built_text(project, root, "lib/*/site-packages/binding.py")


def configure_channel(channel):
    with (Path.home() / ".condarc").open("r+") as file:
        others = file.readlines()[1:]
        file.seek(0)
        file.writelines([f"channels: [{channel.as_uri()}]\n", *others])
        file.truncate()


@pytest.mark.parametrize(
    ("channels", "source", "expected"),
    [
        ("[{tools}]", "file", "user"),
        ("[{tools}]", "variable", "user"),
        ("[{tools}, {own}]", "file", "own"),
        ("[{tools}, nodefaults]", "file", None),
        ("[{tools}, nodefaults]", "variable", None),
    ],
)
def test_channels_of_user_count_as_in_micromamba(project, root, tmp_path, monkeypatch, channels, source, expected):
    conda_package(tmp_path / "tools", "tool", "1.0", {"bin/tool": ""}, ["base"])
    for name in ("user", "own"):
        conda_package(tmp_path / name, "base", "1.0", {"bin/base": name})
    if source == "file":
        configure_channel(tmp_path / "user")
    else:
        monkeypatch.setenv("CONDA_CHANNELS", (tmp_path / "user").as_uri())
    channels = channels.format(tools=(tmp_path / "tools").as_uri(), own=(tmp_path / "own").as_uri())
    (project / "e.yml").write_text(f"channels: {channels}\ndependencies: [tool]\n")
    plain = subprocess.run(["micromamba", "create", "-qy", "-p", tmp_path / "plain", "-f", project / "e.yml"])
    if expected is None:
        assert plain.returncode
        with pytest.raises(UsageError, match=r"base|Could not solve"):
            built_text(project, root)
    else:
        assert built_text(project, root, "bin/base") == (tmp_path / "plain/bin/base").read_text() == expected


def test_lock_follows_own_channels_but_holds_for_colleague(project, root, tmp_path, monkeypatch):
    (project / "e.yml").write_text("dependencies: [tool]\n")
    for name in ("first", "second"):
        conda_package(tmp_path / name, "tool", "1.0", {"bin/tool": name})
        configure_channel(tmp_path / name)
        assert built_text(project, root) == name
    conda_package(tmp_path / "second", "tool", "2.0", {"bin/tool": "newer"})
    assert built_text(project, root) == "second"
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "colleague"))
    configure_channel(tmp_path / "first")
    assert built_text(project, root) == "second"


def test_explicit_export_is_installed_as_listed(project, root, tmp_path):
    for content in ("first", "rebuilt"):
        conda_package(tmp_path / "channel", "tool", "1.0", {"bin/tool": content}, ["not-listed"])
        (package,) = tmp_path.glob("channel/noarch/tool-*")
        (project / "e.txt").write_text(f"# platform: linux-64\n@EXPLICIT\n{package.as_uri()}\n")
        built = make(lock(project / "e.txt", "", runs_functions=False), root)
        assert Path(built.prefix, "bin/tool").read_text() == content
    with pytest.raises(UsageError, match="it has no Python, but functions need"):
        lock(project / "e.txt", "", runs_functions=True)
