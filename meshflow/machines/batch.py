"""A batch system as three commands for the shell: submit, list and cancel. Those of Slurm are built in.

    submit   gets the script on its standard input, the user's words as arguments, and the variables of `_facts`
    list     prints a line `ID NAME [STATE [REASON]]` for each job of the user that has not ended
    cancel   gets ids as arguments

A command that does not mention `$@` gets its arguments at its end. Users' text is never part of a command.
"""

import math
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from meshflow.core.pools import Listed
from meshflow.errors import UsageError
from meshflow.labels import without_colors
from meshflow.passwords import hide_passwords
from meshflow.protocol.pools import Pool
from meshflow.protocol.resources import CPUS, GPUS, MEMORY, amounts_of

_MIB = 1024 * 1024
_NODE_MIB = 512
"""The memory of a job for its node, beside that of the tasks."""
_MAX_ERROR_CHARS = 600

_SLURM_SUBMIT = 'sbatch --job-name="$name" --time="$time" --nodes=1 --output="$output_pattern" --open-mode=append'
_GPU_OPTIONS = ("-G", "--gpus", "--gpus-per-node", "--gpus-per-task")
_SLURM_RESOURCES = {
    CPUS: ('--cpus-per-task="$slots"', ("-c", "--cpus-per-task", "--cpus-per-gpu")),
    MEMORY: ('--mem="$memory_mb"M', ("--mem", "--mem-per-cpu", "--mem-per-gpu")),
    GPUS: ('--gres=gpu:"$gpus"', ("--gres", *_GPU_OPTIONS)),
}
"""The option that asks for each resource, and those with which the user does this instead."""

_SLURM_REFUSED = {
    "the pool sets the time; use --time before the --": ("-t", "--time", "--time-min"),
    "each job has one node; the number after --slurm is that of the jobs": ("-N", "--nodes", "-a", "--array"),
    "the pool finds its jobs by their names; name the pool with --name": ("-J", "--job-name"),
    "the pool has its own script; use --setup for commands": ("--wrap",),
    "its node drains by itself before the time is over, and a signal would end it": ("--signal",),
    "the pool would not get its jobs": ("-W", "--wait", "--test-only"),
}

_OF_JOB = re.compile(r"(SLURMD?|SRUN|SQUEUE|SCANCEL|PMIX?)_.*|(CUDA|ROCR)_VISIBLE_DEVICES|SBATCH_CLUSTERS")
"""The variables of an enclosing job, and those that would hide jobs from a list, unless the pool has saved them."""
_OF_POOL = ("SBATCH_ARRAY_INX", "SBATCH_WAIT", "SBATCH_SIGNAL")
"""They stand for refused options."""
_PRIVATE = re.compile(r"MESHFLOW_(STORE|NOTIFY|REDIS|WEB)_.*")
"""Settings that guests do not need, and that may contain passwords."""
_OF_SITE = re.compile(r"SLURM_(CONF|CONF_SERVER|CLUSTERS|JWT)")
_SAVED = re.compile(r"(PYTHON|LD_LIBRARY_)?PATH|SLURM_(CONF|CONF_SERVER|CLUSTERS)|SBATCH_.*")


class BatchFailed(UsageError):
    """A command of the batch system has failed, or has not ended in time."""


def slurm_words(resources: str, words: Sequence[str], environ: Mapping[str, str]) -> tuple[str, ...]:
    """The user's words for `sbatch`. If they ask for other generic resources, GPUs are added, since one list counts."""
    gres, gpus = _value_of(("--gres",), words) or environ.get("SBATCH_GRES"), amounts_of(resources).get(GPUS)
    if not (gres and gpus) or _value_of(_GPU_OPTIONS, words) is not None or re.search(r"\bgpu\b(?!-)", gres):
        return tuple(words)
    return (*words, f"--gres={gres},gpu:{gpus}")


def slurm_commands(resources: str, words: Sequence[str], environ: Mapping[str, str]) -> tuple[str, str, str]:
    """The commands for jobs with these resources, and these further words for `sbatch`.

    Raises:
        UsageError: one of the words is an option that the pool needs for itself.
    """
    for why, options in _SLURM_REFUSED.items():
        if _value_of(options, words) is not None:
            word = next(word for word in words if _value_of(options, [word]) is not None)
            raise UsageError(f"{word!r} cannot be passed to sbatch: {why}")
    amounts = amounts_of(resources)
    asked = [
        ours for name, (ours, own) in _SLURM_RESOURCES.items() if name in amounts and _value_of(own, words) is None
    ]
    names = _value_of(("-M", "--clusters", "--cluster"), words)
    names = names or environ.get("SBATCH_CLUSTERS") or environ.get("SLURM_CLUSTERS", "")
    submit, user = " ".join([_SLURM_SUBMIT, *asked]), '--user="$(id -u)"'
    cluster = f" --clusters={shlex.quote(names)}" if names else ""
    if "," in names or names == "all":  # Each of them may have a job with the same number, so names serve as ids.
        cancel = f'for name in "$@"; do scancel {user}{cluster} --name="$name" || exit; done'
        return submit, f"squeue --all --noheader {user} --format='%j %j %T %r'{cluster}", cancel
    return submit, f"squeue --all --noheader {user} --format='%i %j %T %r'{cluster}", f"scancel{cluster}"


def _value_of(options: Sequence[str], words: Sequence[str]) -> str | None:
    """The value of the last of the words that is one of these options; None: there is none."""
    for word, following in reversed([*zip(words, (*words[1:], ""), strict=False)]):
        name, value = word.partition("=")[::2] if word.startswith("--") else (word[:2], word[2:])
        if name in options:
            return value or following
    return None


def job_memory_mib(task_bytes: int) -> int:
    """What a job must ask for, so that its tasks can use this much."""
    return math.ceil(task_bytes / _MIB) + _NODE_MIB


def plain_lines(output: str) -> list[str]:
    """The lines that a program has printed, without passwords, and without characters that control a terminal."""
    lines = hide_passwords(without_colors(output)).expandtabs().strip().splitlines()
    return ["".join(filter(str.isprintable, line)) for line in lines]


def saved_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables that a pool keeps, because the node that submits may have been started without them."""
    return {name: value for name, value in environ.items() if _SAVED.fullmatch(name)}


def environment_of(pool: Pool, environ: Mapping[str, str]) -> dict[str, str]:
    """The environment of the commands, which jobs inherit."""
    kept = {name: value for name, value in environ.items() if _OF_SITE.fullmatch(name) or not _OF_JOB.fullmatch(name)}
    if "SLURM_JOB_ID" in environ:
        kept.pop("TMPDIR", None)
    kept |= pool.template.variables
    return {name: value for name, value in kept.items() if not _PRIVATE.fullmatch(name) and name not in _OF_POOL}


def output_path(pool: Pool, name: str) -> Path:
    """The file with the output of a job."""
    return Path(pool.folder, f"{name}.out")


def submit_command(pool: Pool, name: str) -> str:
    """The command that submits a job, with the values of its variables, for people."""
    facts = _facts(pool, name)
    text = re.sub(r'"\$(\w+)"', lambda it: shlex.quote(facts[it[1]]) if it[1] in facts else it[0], _command(pool, 0))
    return text.replace('"$@"', shlex.join(pool.template.words)).strip()


def submit(pool: Pool, name: str, script: str, more_words: Sequence[str] = ()) -> str:
    """Submit a job. Returns its id, if the answer is that of Slurm.

    Raises:
        BatchFailed: with the words of the command. The job may have been submitted all the same.
    """
    facts = "".join(f"{variable}={shlex.quote(value)}\n" for variable, value in _facts(pool, name).items())
    answer = _run(pool, 0, (*more_words, *pool.template.words), facts, script)
    return found[1] if (found := re.search(r"(?m)^Submitted batch job (\d+)", answer)) else ""


def list_jobs(pool: Pool) -> list[Listed]:
    """The jobs of this user that have not ended.

    Raises:
        BatchFailed: with the words of the command.
    """
    rows = [Listed(*words) for line in _run(pool, 1).splitlines() if len(words := line.split(None, 3)) > 1]
    return [row._replace(reason="" if row.reason == "None" else row.reason.strip()) for row in rows]


def cancel(pool: Pool, ids: Sequence[str]) -> None:
    """Cancel jobs.

    Raises:
        BatchFailed: with the words of the command.
    """
    if ids:
        _run(pool, 2, ids)


def _facts(pool: Pool, name: str) -> dict[str, str]:
    seconds, amounts, output = pool.template.time_s, amounts_of(pool.template.resources), str(output_path(pool, name))
    return {
        "name": name,
        "time": f"{seconds // 3600}:{seconds // 60 % 60:02}:{seconds % 60:02}",
        "minutes": str(math.ceil(seconds / 60)),
        "slots": str(amounts.get(CPUS, 1)),
        "memory_mb": str(job_memory_mib(amounts[MEMORY]) if MEMORY in amounts else 0),
        "gpus": str(amounts.get(GPUS, 0)),
        "output": output,
        "output_pattern": output.replace("%", "%%"),
    }


def _command(pool: Pool, place: int) -> str:
    text = pool.template.commands[place].strip()
    return text if "$@" in text or place == 1 else f'{text} "$@"'


def _run(pool: Pool, place: int, words: Sequence[str] = (), before: str = "", given: str = "") -> str:
    command, template = _command(pool, place), pool.template
    program = command.split()[0]
    try:
        process = subprocess.Popen(
            ["/bin/sh", "-c", before + command, "sh", *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=template.working_folder if os.path.isdir(template.working_folder) else "/",
            env=environment_of(pool, os.environ),
            errors="replace",
            process_group=0,
        )
    except OSError as problem:
        raise BatchFailed(f"{program} cannot be started: {problem}") from problem
    with process:
        try:
            output, error = process.communicate(given, pool.pace.timeout_s)
        except subprocess.TimeoutExpired:
            raise BatchFailed(f"{program} did not end within {pool.pace.timeout_s:g} s") from None
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        said = "; ".join(re.sub(r"^sh: (line )?\d+: ", "", line) for line in plain_lines(error or output))
        raise BatchFailed(
            f"{program} ended with exit code {process.returncode}: {said[-_MAX_ERROR_CHARS:]}".rstrip(": ")
        )
    return output
