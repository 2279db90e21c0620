"""The command lines of podman, docker and apptainer. This module runs nothing.

Rules for all three:
1. A command runs as the user who calls it, so its files belong to this user.
2. Values of environment variables are not on the command line, where every user of the node could read them. The
   exception is variables that the runtime's own program uses.
3. A container sees only the files of the node that are mounted. With apptainer it also shares the network and the
   processes of the node.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from meshflow.containers.order import WORKSPACE, ContainerSpec


class Runtime(StrEnum):
    """The container runtimes. The value is the name of the program. If a node has several, the first one is used."""

    PODMAN = "podman"
    DOCKER = "docker"
    APPTAINER = "apptainer"


@dataclass(frozen=True, slots=True)
class Invocation:
    """The call of a program."""

    arguments: tuple[str, ...]
    env: Mapping[str, str]
    """Variables that are added to the environment of the caller."""


_RUNTIME_VARIABLES = (
    *("PATH", "HOME", "USER", "TMPDIR", "LD_", "XDG_", "DBUS_", "GO", "SSH_", "SSL_", "HTTP", "http", "HTTPS", "https"),
    *("NO_PROXY", "no_proxy", "ALL_PROXY", "all_proxy", "DOCKER_", "BUILDKIT_", "CONTAINER", "REGISTRY_", "BUILDAH_"),
    *("STORAGE_", "NOTIFY_", "LISTEN_", "PODMAN_", "_"),
)
"""The beginnings of the names of variables that affect podman and docker themselves."""

_GPU_OPTIONS = {
    (Runtime.PODMAN, "nvidia"): ("--device=nvidia.com/gpu=all",),
    (Runtime.DOCKER, "nvidia"): ("--gpus=all",),
    (Runtime.APPTAINER, "nvidia"): ("--nv",),
    (Runtime.PODMAN, "amd"): ("--device=/dev/kfd", "--device=/dev/dri"),
    (Runtime.DOCKER, "amd"): ("--device=/dev/kfd", "--device=/dev/dri"),
    (Runtime.APPTAINER, "amd"): ("--rocm",),
}
"""With only some of the devices, a container would number them anew, and its variable would name others."""

_REMOVE_WITH_PODMAN = """\
podman rm --force --time=0 --volumes "$@" || { podman kill "$@"; podman rm --force --volumes "$@"; }"""
"""Without `--time`, podman waits ten seconds for each container. Versions before 4 do not accept this option."""

DOCKER_INFO_COMMAND = (
    *("docker", "info", "--format"),
    "{{if not .MemoryLimit}}memory {{end}}{{if not .CPUCfsQuota}}processors {{end}}"
    '{{range .SecurityOptions}}{{if eq . "name=rootless"}}root{{end}}{{end}}',
)
"""The command that asks docker's daemon for missing abilities: it prints `memory` and `processors` if it cannot limit
them, and `root` if it runs without root's rights."""


def reads_variable(name: str) -> bool:
    """Whether a runtime follows this environment variable, or hands it on to its containers."""
    prefixes = ("APPTAINER", "SINGULARITY", "DOCKER", "PODMAN", "CONTAINER")
    return name in ("PATH", "HOME") or name.startswith(prefixes) or name.lower().endswith("_proxy")


def is_path(image: str) -> bool:
    """Whether an image is a file or a folder, which only apptainer can run."""
    return image.startswith(("/", "./", "../")) or image.endswith(".sif")


def run_command(runtime: Runtime, spec: ContainerSpec, name: str) -> Invocation:
    """The command that runs `spec` in the foreground, in a container with the name `name`. apptainer does not use the
    name."""
    return _apptainer_command(spec) if runtime is Runtime.APPTAINER else _podman_or_docker_command(runtime, spec, name)


def inspect_command(runtime: Runtime, name: str) -> tuple[str, ...] | None:
    """The command that reads the end of a container. It prints `true` or `false` for "out of memory", and the
    container's status. None: the runtime keeps no record."""
    if runtime is Runtime.APPTAINER:
        return None
    return (runtime, "container", "inspect", "--format", "{{.State.OOMKilled}} {{.State.Status}}", name)


def list_command(runtime: Runtime, prefix: str) -> tuple[str, ...] | None:
    """The command that prints the names of all containers that contain `prefix`, one per line. None: the containers of
    this runtime have no names."""
    if runtime is Runtime.APPTAINER:
        return None
    return (runtime, "ps", "--all", f"--filter=name={prefix}", "--format={{.Names}}")


def remove_command(runtime: Runtime, *names: str) -> tuple[str, ...] | None:
    """The command that ends and removes containers. None: they have ended with the program of the runtime."""
    match runtime:
        case Runtime.PODMAN:
            return ("/bin/sh", "-c", _REMOVE_WITH_PODMAN, "sh", *names)
        case Runtime.DOCKER:
            return (runtime, "rm", "--force", "--volumes", *names)
        case Runtime.APPTAINER:
            return None


def _podman_or_docker_command(runtime: Runtime, spec: ContainerSpec, name: str) -> Invocation:
    arguments = [runtime.value, "run", f"--name={name}", f"--workdir={WORKSPACE}"]
    # The output comes to this process; a second copy would fill the disk of the node.
    arguments.append("--log-driver=none")
    arguments.append(f"--user={spec.user_id}:{spec.group_id}")
    arguments.append("--security-opt=label=disable")  # Otherwise, SELinux would hide the mounts.
    if runtime is Runtime.PODMAN:
        arguments.append("--quiet")
        if spec.user_id:
            # Without root's rights, podman maps its own user to root. This option maps it to itself.
            arguments.append("--userns=keep-id")
    else:
        arguments.append("--userns=host")  # A daemon may map users to others without rights here.
    if runtime is Runtime.PODMAN and spec.user_id and spec.groups:
        arguments.append("--group-add=keep-groups")  # Their numbers mean other groups in its namespace.
    else:
        arguments += [f"--group-add={each}" for each in spec.groups]
    if spec.shared_memory_bytes is not None:
        arguments.append(f"--shm-size={spec.shared_memory_bytes}")
    arguments += [
        f"--mount=type=bind,source={each.source},target={each.target}{'' if each.is_writable else ',readonly'}"
        for each in spec.mounts
    ]
    if spec.memory_bytes is not None:
        arguments += [f"--memory={spec.memory_bytes}", f"--memory-swap={spec.memory_bytes}"]
    if spec.cpus is not None:
        arguments.append(f"--cpus={spec.cpus:g}")
    if not spec.has_network:
        arguments.append("--network=none")
    arguments += _GPU_OPTIONS.get((runtime, spec.gpu_driver), ())
    env = {}
    # An image does not know the caller. The home folder would be `/`, where the caller cannot write.
    for key, value in (({"HOME": "/tmp"} if spec.user_id else {}) | dict(spec.env)).items():
        if key.startswith(_RUNTIME_VARIABLES):
            arguments.append(f"--env={key}={value}")
        else:
            arguments.append(f"--env={key}")
            env[key] = value
    program, *rest = spec.command
    return Invocation((*arguments, f"--entrypoint={program}", spec.image, *rest), env)


def _apptainer_command(spec: ContainerSpec) -> Invocation:
    arguments = ["apptainer", "--silent", "exec", "--containall", "--cleanenv", "--no-home", f"--pwd={WORKSPACE}"]
    arguments.append("--no-eval")  # Otherwise, a shell would read the values of variables.
    if spec.scratch:
        arguments.append(f"--workdir={spec.scratch}")
    arguments += [f"--bind={each.source}:{each.target}:{'rw' if each.is_writable else 'ro'}" for each in spec.mounts]
    if spec.memory_bytes is not None:
        arguments += [f"--memory={spec.memory_bytes}", f"--memory-swap={spec.memory_bytes}"]
    if spec.cpus is not None:
        arguments.append(f"--cpus={spec.cpus:g}")
    if not spec.has_network:
        arguments += ["--net", "--network=none"]
    arguments += _GPU_OPTIONS.get((Runtime.APPTAINER, spec.gpu_driver), ())
    env = {f"APPTAINERENV_{key}": value for key, value in spec.env.items()}
    return Invocation((*arguments, _image_for_apptainer(spec.image), *spec.command), env)


def _image_for_apptainer(image: str) -> str:
    """The name of an image for apptainer. Names for podman and docker need a scheme; files and names with a scheme do
    not."""
    is_complete = "://" in image or is_path(image)
    return image if is_complete else f"docker://{image}"
