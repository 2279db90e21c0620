"""The command of the pods of `meshflow deploy kubernetes`, on the hosts of a lab."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from meshflow.network.mesh_key import make_key
from meshflow.testing.lab.hosts import Lab
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system


class Pod:
    """Does for one pod of a manifest what a kubelet would. Its paths are below `folder`, and `names` is its DNS."""

    def __init__(self, container: dict, name: str, lab: Lab, folder: Path, names: Path, key: str) -> None:
        self.name, self.folder, self._container = name, folder / name, container
        self.host = lab.add_host(name, setup=[f"mount --bind {names} /etc/hosts"])
        for mount in container["volumeMounts"]:
            Path(self._inside(mount["mountPath"])).mkdir(parents=True)
        secret = self.folder / "etc/meshflow/mesh.key"
        secret.write_text(key)
        secret.chmod(0o440)

    def _inside(self, text: str) -> str:
        for mount in self._container["volumeMounts"]:
            text = text.replace(mount["mountPath"], f"{self.folder}{mount['mountPath']}")
        return text

    def start(self, address: str) -> "subprocess.Popen[bytes]":
        subprocess.run(["chmod", "-R", "g+rwX", self.folder / "var"], check=True)  # This is what `fsGroup` does.
        fields = {"metadata.name": self.name, "status.podIP": address}
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.variables = {"PATH": path, "TMPDIR": str(self.folder)}
        for each in self._container["env"]:
            if "value" in each:
                self.variables[each["name"]] = self._inside(each["value"])
            elif field := each["valueFrom"].get("fieldRef"):
                self.variables[each["name"]] = fields[field["fieldPath"]]
        words = [self._inside(word).replace("$$", "$") for word in self._container["command"] + self._container["args"]]
        self.process = self.host.start(*words, env=self.variables, cwd=self.folder)
        return self.process

    def execute(self, *arguments: str) -> str:
        command = [*self.host.prefix, "meshflow", *arguments]
        return subprocess.run(command, env=self.variables, capture_output=True, text=True, timeout=PATIENCE_S).stdout

    def sees(self, count: int) -> bool:
        listed = json.loads(self.execute("nodes", "-o", "json") or '{"items": []}')["items"]
        return sum(each["state"] == "alive" for each in listed) == count


@STRESS
def test_pods_form_a_mesh_and_find_it_again_with_new_addresses(mesh: RealMesh, lab: Lab, tmp_path: Path) -> None:
    _, stateful_set = yaml.safe_load_all(mesh.cli("deploy", "kubernetes", "--slots", "1").stdout)
    container, names, key = stateful_set["spec"]["template"]["spec"]["containers"][0], tmp_path / "hosts", make_key()
    names.touch()
    first, second = (Pod(container, f"meshflow-{n}", lab, tmp_path, names, key.text()) for n in (0, 1))
    addresses = [first.host.ip, second.host.ip]
    with ExitStack() as running:

        def start(pod: Pod, address: str, *listed: str) -> None:
            names.write_text("".join(f"{each} meshflow\n" for each in listed))
            running.callback(running.enter_context(pod.start(address)).kill)

        start(second, addresses[1], addresses[1])
        eventually(lambda: second.sees(1), "the second pod is up before the first")
        start(first, addresses[0], *addresses)
        eventually(lambda: second.sees(2), "the pods know each other")
        assert "The value is: 5" in second.execute("submit", "simple", "--follow")
        assert [path.parts[-7] for path in tmp_path.glob("meshflow-*/var/**/store.sqlite")] == ["meshflow-0"]

        first.process.send_signal(signal.SIGTERM)
        assert first.process.wait(PATIENCE_S) == 0
        first.host.move(moved := "10.213.77.77")
        start(first, moved, moved, addresses[1])
        eventually(lambda: second.sees(2), "the first pod is back")
        assert "The value is: 5" in second.execute("logs", "@last")
