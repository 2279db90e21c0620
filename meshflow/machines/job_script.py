"""The script of a pool's job, and the pool's folder, which the compute nodes share with the host that submits.

The script names only files. It reads the addresses of the mesh when it starts, perhaps days later, and its node reads
the key. So the batch system, which shows scripts to others, sees neither.
"""

import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from meshflow.machines.batch import output_path, plain_lines
from meshflow.network.address import Address, parse_address
from meshflow.network.folder import ADDRESSES_FILE
from meshflow.protocol.member import Member
from meshflow.protocol.pools import Pool
from meshflow.protocol.resources import CPUS, GPUS, MEMORY, amounts_of
from meshflow.system.durable_files import replace_file

_MAX_NODES = 8

_LAST_LINES, _LAST_CHARS = 8, 1500
_READ_BYTES = 64 * 1024
"""More is read than kept, because a password is recognized only in a whole address."""
_KEPT_OUTPUTS = 200

_SCRIPT = """\
#!/bin/bash -l
# A job of the MeshFlow pool {pool}: one node, which leaves when it is idle.
exec >>{output} 2>&1
cd {working_folder} || cd || exit
export PATH={path}:"$PATH"
{paths}{srun}
{setup}
# The first word is where to listen, and the second has the nodes to join. The file goes with the pool.
read -r bind join <{addresses} || exit

# The home folder is shared, so the node gets its own folders. Settings for the login host do not apply here.
own=$(mktemp -d || mktemp -d -p /tmp) || exit
trap 'rm -rf "$own"' EXIT
export MESHFLOW_RUNTIME_DIR="$own/run" MESHFLOW_STATE_DIR="$own/state"{config}
export MESHFLOW_MESH__JOIN="$join" MESHFLOW_MESH__CONNECT='' MESHFLOW_MESH__ADVERTISE='' MESHFLOW_STORE__URL=''
export MESHFLOW_NODE__SLOTS=0 MESHFLOW_NODE__MEMORY='' MESHFLOW_NODE__OFFERS='' MESHFLOW_REDIS__PORT=0

{node} \\
    --bind "$bind" --lifetime "$(({time_s} > SECONDS ? {time_s} - SECONDS : 1))s" \\
    {options} &
{await_node}
"""

AWAIT_NODE = """\
node=$!
# Most batch systems signal only this shell. Others signal the node too, which a second SIGTERM would end at once.
trap "kill -HUP $node" TERM INT
while kill -0 "$node" 2>/dev/null; do wait "$node"; done
wait "$node\""""
"""For bash, after it has started a node in the background. It ends with the exit code of the node."""

SHARE_JOB = "export SLURM_OVERLAP=1; unset SLURM_EXPORT_ENV  # Tasks may call srun side by side, with their variables."

_PATHS = ("PYTHONPATH", "LD_LIBRARY_PATH")
"""A job would inherit them, but many sites set `SBATCH_EXPORT=NONE`."""


def job_script(pool: Pool, name: str) -> str:
    """The script of the job with this name."""
    template, quote = pool.template, shlex.quote
    options = ["--idle", f"{template.idle_s:f}".rstrip("0").rstrip(".") + "s", "--queues", ",".join(template.queues)]
    for resource, count in amounts_of(template.resources).items():
        option = {CPUS: "--slots", MEMORY: "--memory", GPUS: "--gpus"}.get(resource)
        options += [option, str(count)] if option else ["--offers", f"{resource}={count}"]
    node = ["-P", "-m", "meshflow", "node", "--name", name, "--mesh", pool.mesh, "--key-file", template.key_file]
    setup = f'eval {quote(template.setup)} || {{ echo "--setup has ended with exit code $?"; exit 1; }}\n'
    return _SCRIPT.format(
        pool=pool.name,
        output=quote(str(output_path(pool, name))),
        working_folder=quote(template.working_folder),
        path=quote(":".join(filter(None, (os.path.dirname(template.python), template.path))) or os.defpath),
        paths="".join(_prepend(name, path) for name in _PATHS if (path := template.variables.get(name))),
        srun=SHARE_JOB,
        await_node=AWAIT_NODE,
        setup=setup if template.setup else "",
        addresses=quote(os.path.join(pool.folder, ADDRESSES_FILE)),
        config=f" MESHFLOW_CONFIG={quote(template.config_file)}" if template.config_file else "",
        node=shlex.join([template.python, *node]),
        time_s=template.time_s,
        options=shlex.join([*options, *template.node_words]),
    )


def _prepend(name: str, path: str) -> str:
    quoted = shlex.quote(path)
    return f'[[ :${name}: == *:{quoted}:* ]] || export {name}={quoted}"${{{name}:+:${name}}}"\n'


def addresses_line(submitter: Member, living: Sequence[Member]) -> str:
    """Where the nodes of jobs listen, and which nodes they join."""
    own = parse_address(submitter.address)
    others = [each for each in living if each.may_own and each.id != submitter.id and not submitter.via]
    others = [each for each in others if _is_loopback(parse_address(each.address)) == _is_loopback(own)]
    joined = [submitter, *sorted(others, key=lambda each: each.address)][:_MAX_NODES]
    bind = own.host if _is_loopback(own) else "::" if own.is_ipv6 else "0.0.0.0"
    return f"{bind} {','.join(dict.fromkeys(address for each in joined for address in each.addresses))}\n"


def _is_loopback(address: Address) -> bool:
    with suppress(ValueError):  # It is a name.
        return address.is_loopback
    return address.host == "localhost"


def write_addresses(pool: Pool, line: str) -> None:
    """Tell the jobs that start from now on where the mesh is.

    Raises:
        OSError: the folder cannot be written.
    """
    Path(pool.folder).mkdir(0o700, parents=True, exist_ok=True)
    replace_file(Path(pool.folder, ADDRESSES_FILE), line.encode())


def last_output(pool: Pool, name: str) -> tuple[str, ...]:
    """The last lines that a job has written; none if there is no such file."""
    with suppress(OSError), output_path(pool, name).open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _READ_BYTES))
        lines = plain_lines(file.read(_READ_BYTES).decode(errors="replace"))[-_LAST_LINES:]
        return tuple("\n".join(lines)[-_LAST_CHARS:].splitlines())
    return ()


def remove_old_output(pool: Pool) -> None:
    """Keep the output of the pool's current and latest jobs only."""
    current = {job.number for job in pool.jobs}
    with suppress(OSError):
        for path in Path(pool.folder).glob("*.out"):
            number = pool.number_of(path.stem)
            if number is None or (number < pool.next_number - _KEPT_OUTPUTS and number not in current):
                path.unlink()
