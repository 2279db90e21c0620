"""A script that runs a whole mesh in one batch job.

One node on the first host keeps the store and manages the runs. Each host of the job has a guest, which runs the tasks,
and drains before the time is over. The store is a file on a shared disk, which the next job takes over
(`store/host_file.py`).
"""

import math
import textwrap
from collections.abc import Sequence
from pathlib import Path
from shlex import join, quote

from meshflow.config.amounts import memory_bytes
from meshflow.machines.batch import job_memory_mib
from meshflow.machines.deploy.launch import Launch
from meshflow.machines.job_script import AWAIT_NODE, SHARE_JOB
from meshflow.network.folder import shared_key_path
from meshflow.store.location import is_automatic
from meshflow.store.open import is_mongo

MESH = "batch"
"""The default name of its mesh, so that it is not mixed up with one that runs outside of jobs."""

_SCRIPT = """\
#!/bin/bash
# Submit this with sbatch, which takes further options before the file, and another command after it:
#   sbatch --partition short FILE meshflow submit survey --follow
{directives}
set -euo pipefail

unset MESHFLOW_CONNECT MESHFLOW_KEY_FILE
{variables}
export PATH={programs}:$PATH
[ $# -gt 0 ] || set -- {command}

# Each node has folders of its own on its host. Only the store and the key are shared.
scratch=$(mktemp -d)
export MESHFLOW_RUNTIME_DIR=$scratch/run
{make_key}export MESHFLOW_KEY_FILE={key_file}

finish() {{
    trap '' TERM
    exec 3>&-  # The guests end with their input.
    [ -z "${{guests-}}" ] || wait "$guests" || true
    [ -z "${{manager-}}" ] || {{ kill "$manager" && wait "$manager"; }} 2>/dev/null || true
    rm -rf "$scratch"
}}
trap finish EXIT

# Slurm may start this job while it is still ending the previous one, which has the store until then.
for _ in $(seq 30); do
    [ -n "$(squeue --noheader --user="$UID" --name="$SLURM_JOB_NAME" --states=COMPLETING)" ] || break
    sleep 10
done

coproc MANAGER {{
    exec {python} -P -m meshflow node --until-eof --name="job$SLURM_JOB_ID" --queues=workflow,dag --slots=1 --gpus=0 \\
        {manager_options}
}}
manager=$!
read -r _ address <&"${{MANAGER[0]}}"
echo "to connect: MESHFLOW_KEY_FILE=$(printf %q "$MESHFLOW_KEY_FILE") meshflow status --connect ${{address#tcp://}}" >&2

end=$(SLURM_TIME_FORMAT=%s squeue --noheader --jobs="$SLURM_JOB_ID" --format=%e | head -n 1) ||
    end=${{SLURM_JOB_END_TIME:-$(($(date +%s) - SECONDS + {time_s}))}}
case $end in '' | *[!0-9]*) lifetime=365d ;; *) lifetime=$((end - $(date +%s)))s ;; esac
# shellcheck disable=SC2016  # Each host expands these.
guest='
    folder=$(mktemp -d); trap "rm -rf \\"\\$folder\\"" EXIT
    export MESHFLOW_RUNTIME_DIR="$folder/run" MESHFLOW_STATE_DIR="$folder/state"
    # Libraries would take each task for one rank of a parallel program.
    unset SLURM_{{PROCID,LOCALID,NODEID,GTIDS,NTASKS,NPROCS,NTASKS_PER_NODE}}
    unset "${{!SLURM_STEP@}}" "${{!SLURM_CPU_BIND@}}" "${{!PMI_@}}" "${{!PMIX_@}}"
    {srun}
    "$@" --name="$SLURMD_NODENAME" <&0 &
{await_node} || [ $? = 143 ]  # If the command ends before the node is up, that is no error.'
"$@" &
command=$!
mkfifo "$scratch/input"
{{
    srun --ntasks="$SLURM_JOB_NUM_NODES" --ntasks-per-node=1 --overlap --kill-on-bad-exit=0 --wait=0 --export=ALL \\
        ${{SLURM_CPUS_PER_TASK:+"--cpus-per-task=$SLURM_CPUS_PER_TASK"}} bash -c "$guest" bash \\
        {python} -P -m meshflow node --until-eof --join="$address" --lifetime="$lifetime" --idle="$lifetime" \\
        {guest_options} <"$scratch/input" >&2 || true
    ! kill "$command" 2>/dev/null || echo "no node is left for tasks; the next job continues the open runs" >&2
}} &
guests=$!
exec 3>"$scratch/input"
wait "$command"
"""

_REFUSED = {
    **dict.fromkeys(("--lifetime", "--idle"), "the nodes end with the job; give its --time"),
    **dict.fromkeys(("--bind", "--advertise"), "each node has the address of its host"),
    "--name": "each node has the name of its host",
    "--join": "the job has a mesh of its own; to add batch jobs to a mesh: meshflow up --slurm",
}
_OF_MANAGER = ("--web", "--redis-port")
_OF_ALL = ("--preset", "--quiet", "--log-format")


def script(launch: Launch, state: Path, store_url: str, node_count: int, time_s: float, command: Sequence[str]) -> str:
    """The script of a job that ends with `command`, or else with its time. `state` is the folder of all meshes,
    and `store_url` that of the settings.

    Raises:
        UsageError: an option makes no sense in a job.
    """
    launch.refuse(_REFUSED)
    mesh, slots, memory = launch.value("--mesh", MESH), launch.value("--slots"), launch.value("--memory")
    # sbatch passes on the other variables. These ones keep the settings of another mesh from having an effect.
    variables = {"MESHFLOW_MESH__NAME": mesh, "MESHFLOW_STATE_DIR": str(state)}
    variables |= dict.fromkeys(("MESHFLOW_MESH__JOIN", "MESHFLOW_MESH__CONNECT"), "")
    variables |= {} if is_mongo(store_url) else {"MESHFLOW_STORE__URL": ""}
    variables |= {"MESHFLOW_CONFIG": config} if (config := launch.value("--config")) else {}
    directives = [
        f"--job-name=meshflow-{mesh}",
        "--dependency=singleton",  # Jobs of one mesh have one store, so each waits for the earlier ones.
        f"--nodes={node_count}",
        "--ntasks-per-node=1",
        f"--cpus-per-task={slots}" if slots else "--exclusive",
        f"--time={math.ceil(time_s / 60)}",
        *([f"--mem={job_memory_mib(memory_bytes(memory))}M"] if memory else []),
        *([f"--gres=gpu:{gpus}"] if int(gpus := launch.value("--gpus", "0")) else []),
    ]
    python, key_file = quote(launch.python), quote(launch.value("--key-file", str(shared_key_path(state / mesh))))
    make_key = f'[ -e {key_file} ] || said=$({python} -P -m meshflow key make 2>&1) || {{ echo "$said"; exit 1; }}\n'
    url = launch.value("--store", store_url)
    url = str(state / mesh / "batch.sqlite") if is_automatic(url) else url
    store = [] if url == store_url and is_mongo(url) else [f"--store={url}"]  # That of the settings has its password.
    guest_words = launch.without(*_OF_MANAGER, "--store", "--mesh", "--key-file", "--config").words()
    return _SCRIPT.format(
        directives="\n".join(f"#SBATCH {each}" for each in directives),
        variables="\n".join(f"export {name}={quote(value)}" for name, value in variables.items()),
        python=python,
        time_s=math.ceil(time_s),
        srun=SHARE_JOB,
        await_node=textwrap.indent(AWAIT_NODE, "    "),
        programs=quote(str(Path(launch.python).parent)),
        command=join(command or ("sleep", "infinity")),
        make_key="" if launch.value("--key-file") else make_key,
        key_file=key_file,
        manager_options=join(["--bind=0.0.0.0", *store, *launch.only(*_OF_MANAGER, *_OF_ALL).words()]),
        guest_options=join(["--bind=0.0.0.0", *guest_words]),
    )
