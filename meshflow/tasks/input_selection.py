"""At a submission: tells each step with files which undeclared files it asks for (`volumes/implicit_inputs.py`).

Only a step whose volume is the project folder can get them. Any other step names those that the project has.
"""

import glob
import json
import os
import posixpath
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import PurePath
from typing import TYPE_CHECKING, NamedTuple

from meshflow.dependencies import python_mentions
from meshflow.dependencies.makefiles import add_makefiles
from meshflow.dependencies.mentions import EVERYTHING, CommandMentions, Mentions
from meshflow.dependencies.named_files import WORD, read_large_text
from meshflow.dependencies.scripts import _MAGIC, SUFFIXES, UNKNOWN, ScriptReader
from meshflow.system.node_paths import local_name
from meshflow.tasks import settings_files
from meshflow.tasks.computed_names import ComputedNames
from meshflow.tasks.environment_selection import EnvironmentSelector
from meshflow.tasks.linked_inputs import warn_of_copied_links
from meshflow.tasks.module_path import missed_module, warn_of_missed_modules
from meshflow.tasks.removed_files import StepRemovals, warn_of_ignored_removals
from meshflow.tasks.repository_use import uses_repository, warn_of_missing_repository
from meshflow.tasks.value_selection import ValueUses, condensed, continued_outputs, value_uses
from meshflow.volumes.implicit_inputs import MAX_FILES
from meshflow.volumes.keys import ALL, RESERVED, covering, fits_scratch, is_outside, is_scratch, is_tree, trees_of
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.places import local_folder_of

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_USUAL_DEPTH = 4
_MAX_TEXT_BYTES = 16 * 1024 * 1024
"""A larger file is data, which names no inputs. Each submission would have to search it."""

_MAX_LISTED = 10 * MAX_FILES
"""A step stores the names in its lists, and each row reads them."""

_KINDS_IN_IMAGES = ("docker", "nbdocker")
_LOADED_SCRIPTS = (".R", ".r", ".sh", ".bash", ".jl")
_CONFIGURATIONS = (".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf")

_is_file_name = re.compile(r"(?:[\w.@+-]+/)*[\w.@+-]*\.[A-Za-z]\w{0,11}").fullmatch
_find_suffix = re.compile(r"\.[A-Za-z]").search
"""A quick test, which spares a file of numbers the search for names."""


class _Use(NamedTuple):
    """What is known of one step."""

    step: "Step"
    inputs: set[str]
    outputs: set[str]
    """Texts for `Pattern`."""
    mentions: Mentions
    scripts: dict[str, Mentions]
    """What each of its scripts has added to the `mentions`."""
    values: ValueUses
    appended: set[str]


class InputSelector:
    """For the steps of one workflow."""

    def __init__(self, projects: Sequence[str], copy_of: Callable[[str], str]) -> None:
        """`projects` are the folders that count as the project. `copy_of` gives the folder with their scripts."""
        self._projects = projects
        self._copy_of = copy_of
        self._of_function: dict[int, Mentions] = {}
        self._of_script = cache(_of_script)
        self._at_all_depths = cache(_at_all_depths)
        self._listed_in = cache(_listed_in)
        self._hidden_files = cache(settings_files.other_hidden_files)
        self._real = cache(os.path.realpath)
        self._is_file = cache(os.path.isfile)
        self._is_folder = cache(os.path.isdir)
        self._environments = EnvironmentSelector(lambda top, key: self._of_script(top, key, frozenset()))
        self._outputs_for = cache(self._find_outputs)
        self._is_declared = cache(self._find_declaration)
        self._scripts_matching = cache(self._find_scripts)
        self._computed_in = cache(lambda top: ComputedNames(top, self._inputs, self._outputs))
        self._inputs: set[str] = set()
        self._outputs: dict[str, Pattern] = {}
        """Those of all steps."""
        self._condensed_outputs: set[str] = set()
        self._project_outputs: tuple[str, ...] = ()
        self._unnamed_outputs: set[str] | None = None
        """The names that steps with the output `./` are known to write; None: there are none, or called ones."""
        self._asked: dict[str, str] = {}
        """The undeclared files that the other steps ask for, as texts for `Pattern`, each with one such step."""
        self._scratch_counts: Counter[str] = Counter()
        self.readers: dict[str, list[Step]] = {}
        """The steps that declare or mention a file, by its absolute path."""

    def select_all(self, steps: Sequence["Step"], arguments: Mapping[str, object], outputs: Sequence[str] = ()) -> None:
        """Call this once, when the steps have their scripts. `outputs` are patterns for the files of further steps."""
        uses = [self._use_of(step, arguments) for step in steps if step.has_files and step._job_role != "builtin"]
        for step in steps:
            if not step.has_files and step._may_start_in_subfolder:
                values = step._known_values(arguments)
                step._choose_start_folder(self._read_code(step, values)[0], values)
        self._inputs = {text for use in uses for text in use.inputs}
        written = {*outputs, *(text for use in uses for text in use.outputs)}
        with_unnamed = [use for use in uses if ALL in use.outputs]
        if with_unnamed and ALL not in outputs:
            self._unnamed_outputs = {escape(name) for use in with_unnamed for name in use.mentions.written}
        self._outputs = {text: Pattern(text) for text in sorted(written)}
        self._condensed_outputs = {*condensed(written)}
        self._project_outputs = tuple(sorted(self._condensed_outputs))
        pattern_counts = Counter(text for use in uses for text in use.mentions.patterns)
        with_scratch = [use for use in uses if use.step._scratch]
        self._scratch_counts = Counter(
            text for use in with_scratch for text in {*use.step._scratch} if _is_specific(text)
        )
        script_counts = Counter(key for use in uses for key in use.scripts)
        first_writers = {text: index for index, use in reversed([*enumerate(uses)]) for text in use.outputs}
        for index, use in enumerate(uses):
            for key, script in use.scripts.items():
                if script_counts[key] > 1:
                    self._drop_files_of_others(use.mentions, script)
                elif not script.tolerates_missing_files:  # A file with the paths of a project names later outputs too.
                    use.mentions.names -= {name for name in script.names if first_writers.get(name, 0) > index}
            required = {text for text in use.mentions.patterns if pattern_counts[text] == 1} - _possible_patterns(use)
            self._select(use, required, _scratch_of_others(use, required, with_scratch))
        for use in with_unnamed:
            use.step._take_asked_by_others(self._asked)
        self._warn_of_differences(uses)

    def _outputs_seen_by(self, use: _Use, outputs: tuple[str, ...]) -> tuple[str, ...]:
        """The output `./` may be any file, so it would hide the whole project. It does so only from steps that have it.
        These tell the user if they write a file that another step asks for."""
        if self._unnamed_outputs is None or ALL in use.outputs:
            return outputs
        return tuple(sorted({*outputs, *self._unnamed_outputs} - {ALL}))

    def _add_asked(self, use: _Use, names: Iterable[str], patterns: Iterable[str]) -> None:
        if self._unnamed_outputs is not None and ALL not in use.outputs:
            self._asked |= dict.fromkeys([*map(escape, names), *patterns], use.step.name)

    def _warn_of_differences(self, uses: Sequence[_Use]) -> None:
        """Those from the user's shell that are known before the run."""
        top = self._projects[0]
        warn_of_missed_modules(
            {use.step.name: missed_module(use.step, use.scripts, top) for use in uses if use.scripts}
        )
        asking_git = [use.step.name for use in uses if uses_repository(use.mentions, use.inputs)]
        warn_of_missing_repository(asking_git, top)
        resolving = [use for use in uses if use.mentions.resolves_links and use.step._project_outputs is not None]
        warn_of_copied_links({use.step.name: _copied_files(use) for use in resolving}, top)
        removing = [use for use in uses if use.mentions.removed and use.step._project_outputs is not None]
        warn_of_ignored_removals(map(_removals_of, removing), top, [*self._outputs])

    def _use_of(self, step: "Step", arguments: Mapping[str, object]) -> _Use:
        values = step._known_values(arguments)
        found, scripts = self._read_code(step, values)
        step._choose_start_folder(found, values)
        inputs = {text for name in step._inputs for text in name.patterns(values)}
        outputs = {text for name in (*step._outputs, *step._saved_names) for text in name.patterns(values)}
        located = step._located_mentions(found)
        appended = continued_outputs(step, values, located, scripts.values())
        return _Use(step, inputs, outputs, located, scripts, value_uses(step, values, found), appended)

    def _read_code(self, step: "Step", values: Mapping[str, object]) -> tuple[Mentions, dict[str, Mentions]]:
        """All that the code of a step mentions, and the part of each script."""
        found = CommandMentions().read(step._foreseen_commands(values))
        if (function := getattr(step, "_function", None)) is not None:
            if id(function) not in self._of_function:  # A callable object need not be hashable.
                self._of_function[id(function)] = python_mentions.of_function(function)
            found.update(self._of_function[id(function)])
            for value in (*step._arguments, *step._keywords.values()):
                if isinstance(value, str | PurePath):
                    found.add_path(str(value))
        name, _, keys = step._scripts or (self._projects[0], 0, ())
        project = local_name(name)
        copy = self._copy_of(project)
        if function is not None and (named := [name for name in found.names if name.endswith(SUFFIXES)]):
            copy = project  # The scripts of a function are read from the volume.
            commands = [("python" if name.endswith((".py", ".ipynb")) else "sh", name) for name in named]
            keys = tuple(ScriptReader(project, {}, project).read(commands))
            found.names.update(keys)
        modules = frozenset(part for key in keys for part in key.removesuffix(".py").split("/"))
        scripts = {key: self._of_script(copy, key, modules) for key in keys}
        for each in scripts.values():
            found.update(each)
            found.guesses.update(_searches_from(found.entered | each.entered, each))
        for key in self._listed_scripts(found.patterns):
            found.update(self._of_script(self._projects[0], key, modules))
        add_makefiles(found, self._projects[0])
        for text in [*found.inline_python]:
            found.update(python_mentions.of_source(text, "", modules))
        settings_files.add_profile(found, self._projects[0])
        if step._scripts:
            found.names.difference_update(keys)
            found.started_scripts = [key for key in found.started_scripts if key not in keys]
        step._add_own_mentions(found)
        return found, scripts

    def _listed_scripts(self, patterns: Collection[str]) -> list[str]:
        """Code may load all scripts of a folder, as `for file in lib/*.sh` does."""
        return [key for text in sorted(patterns) if Pattern(text).top for key in self._scripts_matching(text)]

    def _find_scripts(self, text: str) -> list[str]:
        parts = Pattern(f"{text}*" if is_tree(text) else text).literals
        keys = glob.iglob("*".join(map(glob.escape, parts)), root_dir=self._projects[0])
        return sorted(key for key in islice(keys, MAX_FILES) if key.endswith(_LOADED_SCRIPTS))

    def _drop_files_of_others(self, mentions: Mentions, shared: Mentions) -> None:
        """A script that several steps share names the outputs of all, and computes the names of their inputs."""
        mentions.names -= {name for name in shared.names if name in self._outputs}
        mentions.guesses -= {text for text in shared.guesses if self._is_declared(text)}

    def _find_declaration(self, text: str) -> bool:
        return any(map(Pattern(text).covers, (*self._inputs, *self._outputs)))

    def _find_outputs(self, text: str) -> list[str]:
        """The outputs that may include a file of this name or pattern."""
        pattern = Pattern(text)
        if pattern.wildcards or is_tree(text):
            return [key for key, each in self._outputs.items() if key == ALL or each.may_overlap(pattern)]
        return [key for key, each in self._outputs.items() if key == ALL or each.covers(text)]

    def _select(self, use: _Use, required: set[str], discarded: set[str]) -> None:
        step = use.step
        mentions = use.mentions
        volume = local_folder_of(step.volume)
        has_project = volume is not None and self._real(volume) in self._projects
        top = volume if volume is not None and has_project else self._projects[0]
        self._add_reader(use, volume or top)

        declared = (use.inputs | use.outputs) - {ALL}
        in_lists = self._listed_files(top, use) - mentions.written - declared
        listed = {key for key in in_lists - mentions.names if not self._is_declared(escape(key))}
        listed = {key for key in listed if not self._environments.above(top, key)}
        excess: set[str] = set()
        if len(listed) > _MAX_LISTED or not has_project:
            excess.update(sorted(listed)[:MAX_FILES])
            listed.clear()
        names = {*filter(_is_key, mentions.names - (mentions.written - mentions.history.updated) - declared)}
        names = {name for name in names if not self._environments.above(top, name)}  # A copy would lack its packages.
        self._select_environments(use, top, declared)
        settings = _settings_of(use, top) - declared
        present = {name for name in names | settings if self._is_file(f"{top}/{name}")}
        others = [folder for folder in self._projects if folder != top]
        elsewhere = {x for x in (names | settings) - present for folder in others if self._is_file(f"{folder}/{x}")}
        for attribute in ("_project_files", "_project_outputs", "_folder_name"):
            vars(step).pop(attribute, None)  # The step of a `Dag` may have been submitted before.
        step._take_started_scripts([key for key in mentions.started_scripts if _is_key(key)])
        patterns = {text for text in mentions.patterns if _is_key(text) and not self._environments.above(top, text)}
        if not has_project:
            matched = [text for text in patterns if _has_undeclared_match(top, text, declared)]
            step._take_wanted(unavailable=sorted({*present, *elsewhere, *excess, *matched, *_data_beside(top, use)}))
            return

        step._project_outputs = self._outputs_seen_by(use, self._project_outputs)
        if mentions.uses_folder_name:
            step._folder_name = os.path.basename(self._real(top))
        computed = self._computed_in(top)
        spelled = computed.spelled(mentions, declared)
        asked = {*(present - settings), *filter(_is_file_name, names - present), *spelled.names}
        guesses = self._guesses(mentions, top, declared)
        hidden = self._hidden_files(top) - declared if mentions.uses_tools else set()
        endings = sorted(mentions.endings) if use.inputs else []
        templates = use.values.templates
        wanted = (*asked, *listed, *settings, *hidden, *guesses, *spelled.templates, *(patterns - {EVERYTHING}))
        doubtful, maybe_missed = _doubts(computed, use, [*wanted, *(f"*{each}" for each in endings)], required)
        doubtful.update(discarded, computed.unclaimed(self._searched_everywhere(mentions, top) - guesses))
        watched = self._watched(top, use, maybe_missed)
        if not (wanted or endings or templates):
            step._take_wanted(unavailable=sorted(elsewhere | excess | doubtful), **watched)
            return
        self._add_asked(use, asked | listed, guesses | (patterns - {EVERYTHING}))
        unusable = settings_files.unusable(top, settings)
        step._take_wanted(
            settings=sorted((settings | hidden) - unusable),
            names=sorted(asked),
            patterns=sorted(patterns),
            required=sorted(required & patterns),
            guesses=sorted(guesses),
            outputs=self._outputs_among(use, wanted, endings),
            unavailable=sorted(unusable | elsewhere | excess | doubtful),
            endings=endings,
            listed=sorted(listed),
            also_listed=_not_covered(in_lists - listed, use.inputs)[:_MAX_LISTED] if listed else (),
            templates=use.values.templates,
            columns=use.values.columns,
            for_rows=spelled.templates,
            **watched,
        )
        if unwatched := hidden | {name for name in present - settings if not _is_file_name(name)}:
            step._project_files = tuple(sorted(unwatched))

    def _outputs_among(self, use: _Use, wanted: Iterable[str], endings: Sequence[str]) -> tuple[str, ...]:
        """For `Wanted.outputs`: those that may include a file which the step asks for."""
        outputs = {output for text in wanted for output in self._outputs_for(text)}
        outputs.update(text for text in self._outputs if endings and text.endswith((*endings, "/", "}")))
        outputs.update(self._condensed_outputs if use.values.templates else ())
        return self._outputs_seen_by(use, tuple(sorted(outputs)))

    def _watched(self, top: str, use: _Use, maybe_missed: list[str]) -> dict[str, list[str]]:
        """The fields of `Wanted` that supply no files."""
        own = self._own_names(top, use)
        history = use.mentions.history
        written = {*history.replaced, *history.appended, *history.updated}
        trees = {tree for path in written for tree in trees_of(path.partition(UNKNOWN)[0])[-1:]}
        trees.update(filter(is_tree, use.step._scratch))
        trees = {tree for tree in trees - {tree for text in use.outputs for tree in trees_of(text)} if _is_key(tree)}
        folders = [tree for tree in trees if {*own}.isdisjoint(covering(tree)) and self._is_folder(f"{top}/{tree}")]
        of_others = self._scratch_counts - Counter({*use.step._scratch})
        return {
            "doubtful": maybe_missed,
            "own": own,
            "written_folders": sorted(folders),
            "appended": sorted(use.appended),
            "discarded": sorted(
                text for text in of_others if not any(fits_scratch(key, text) for key in history.replaced)
            ),
        }

    def _own_names(self, top: str, use: _Use) -> list[str]:
        """For `Wanted.own`."""
        keys = {*filter(_is_key, use.mentions.made_folders | use.mentions.written | use.mentions.removed)} - {"", "."}
        files = [key for key in keys & use.mentions.removed if self._is_file(f"{top}/{key}")]
        return sorted([*files, *(f"{key}/" for key in keys if self._is_folder(f"{top}/{key}"))])

    def _add_reader(self, use: _Use, folder: str) -> None:
        for name in use.inputs | (use.mentions.names - use.mentions.written):
            path = os.path.normpath(os.path.join(folder, name)) + "/" * (is_tree(name) and name != ALL)
            self.readers.setdefault(path, []).append(use.step)

    def _select_environments(self, use: _Use, top: str, declared: set[str]) -> None:
        step = use.step
        vars(step).pop("_environments", None)
        if step.kinds[0] in _KINDS_IN_IMAGES:
            return
        env = step._env if step._job_role == "command" else None
        found = self._environments.select(step.name, top, use.mentions, declared, env)
        if found is not None:
            step._environments = tuple(found)

    def _listed_files(self, top: str, use: _Use) -> set[str]:
        """The files that the configuration files and the tables of a step list, if it may open them."""
        mentions = use.mentions
        is_command = use.step._job_role == "command" and use.step.kinds[0] not in _KINDS_IN_IMAGES
        if is_command and mentions.calls and not mentions.follows_names:
            return set()
        files = [name for name in mentions.names | use.inputs if name.endswith(_CONFIGURATIONS)]
        return _files_among(top, mentions.listed).union(*(self._listed_in(top, name) for name in files))

    def _guesses(self, mentions: Mentions, top: str, declared: set[str]) -> set[str]:
        """Those that are in a folder of the project, and mean no file of the step."""
        searched = self._searched_everywhere(mentions, top)
        commands = {f"{word}/" for word in mentions.subcommands if word.isalpha() and self._outputs_for(f"{word}/")}
        guesses = (mentions.guesses - commands) | searched | mentions.top_globs
        texts = filter(_is_key, guesses | settings_files.package_folders(mentions))
        patterns = [Pattern(text) for text in texts if text.rstrip("/") not in {*mentions.written, *declared}]
        existing = [each for each in patterns if self._is_folder(f"{top}/{each.top}") or self._is_for_outputs(each)]
        existing = [each for each in existing if not self._environments.above(top, each.text)]
        return {each.text for each in existing if not any(map(each.covers, declared))}

    def _searched_everywhere(self, mentions: Mentions, top: str) -> set[str]:
        return {text for name in mentions.anywhere for text in self._at_all_depths(top, name)}

    def _is_for_outputs(self, pattern: Pattern) -> bool:
        """Their folder may not exist before the first run."""
        return not is_tree(pattern.text) and bool(self._outputs_for(pattern.text))


def _doubts(
    computed: ComputedNames, use: _Use, supplied: Collection[str], required: set[str]
) -> tuple[set[str], list[str]]:
    """The files that a step may lack: those of which no watch would tell, and those that it may test for."""
    mentions = use.mentions
    unnoticed = {*computed.beside_project(mentions, (use.inputs | use.outputs) - {ALL})}
    unnoticed.update(computed.left_out_of_listings(mentions, use.inputs, required))
    unnoticed.update(computed.unclaimed(mentions.top_globs.difference(supplied)))
    tested = [] if use.step._trace else computed.maybe_missed(mentions, supplied, use.inputs)
    in_programs = [] if use.step._trace else computed.named_by_programs(mentions, supplied)
    return unnoticed.union(tested if mentions.searches_top else ()), [*tested, *in_programs]


def _possible_patterns(use: _Use) -> set[str]:
    """Those of the scripts that a command only may start, because it computes the name of its script."""
    step = use.step
    if step._job_role != "command":
        return set()
    return {text for key, script in use.scripts.items() if key not in step._named_scripts for text in script.patterns}


def _settings_of(use: _Use, top: str) -> set[str]:
    """A workspace that R saves would be an output of a step with `./`."""
    settings = settings_files.settings_in(top, use.mentions, uses_environment=bool(use.step._environments))
    return settings - {settings_files.R_WORKSPACE} if ALL in use.outputs else settings


def _is_specific(scratch: str) -> bool:
    """Whether the pattern says more than `*`. A leading placeholder would match the files of any step."""
    return not scratch.startswith("$") and any(map(str.isalnum, scratch))


def _copied_files(use: _Use) -> set[str]:
    """Texts for `Pattern`."""
    mentions = use.mentions
    undeclared = {*map(escape, mentions.names), *mentions.patterns, *mentions.guesses} - {EVERYTHING}
    undeclared = {text for text in undeclared if "/bin/" not in text}  # Programs keep their links.
    return undeclared | use.inputs if use.step._copy_inputs else {*_not_covered(undeclared, use.inputs)}


def _removals_of(use: _Use) -> StepRemovals:
    """Without the files that it writes itself."""
    mentions = use.mentions
    paths = mentions.removed - (mentions.written - mentions.made_folders) - {"", "."}
    return StepRemovals(use.step.name, [*filter(_is_key, paths)], use.outputs, use.step._scratch)


def _scratch_of_others(use: _Use, patterns: Iterable[str], others: Sequence[_Use]) -> set[str]:
    """Those of its patterns that search a folder in which only other steps write, and whose files they discard."""

    def writes_in(each: _Use, tree: str) -> bool:
        paths = each.mentions.written | each.mentions.made_folders | each.mentions.guesses
        return any(f"{path}/".startswith(tree) for path in paths)

    declared = use.inputs | use.outputs
    searched = {text: Pattern(text).top for text in patterns if not any(map(Pattern(text).covers, declared))}
    return {
        text
        for text, tree in searched.items()
        if tree and tree not in declared and not writes_in(use, tree)
        if any(is_scratch(text, each.step._scratch) and writes_in(each, tree) for each in others)
    }


def _searches_from(folders: Iterable[str], script: Mentions) -> set[str]:
    """What a script searches or lists, if a command starts it in one of these folders."""
    return {f"{folder}/{text}" for folder in folders for text in script.patterns | script.top_globs}


def _is_key(path: str) -> bool:
    return not is_outside(path) and path.partition("/")[0] != RESERVED


def _not_covered(keys: Iterable[str], texts: Iterable[str]) -> list[str]:
    patterns = [*map(Pattern, texts)]
    return sorted(key for key in keys if not any(each.covers(key) for each in patterns))


def _at_all_depths(top: str, name: str) -> set[str]:
    """Patterns for a name in any folder: at the usual depths, and at those where the project has it now."""
    found = glob.iglob(f"**/{name}", root_dir=top, recursive=True)
    depths = {*range(_USUAL_DEPTH), *(path.count("/") - name.count("/") for path in found)}
    return {"*/" * depth + name for depth in depths}


def _listed_in(top: str, name: str) -> set[str]:
    text = read_large_text(f"{top}/{name}", _MAX_TEXT_BYTES)
    return _files_among(top, {*WORD.findall(text)}) if _find_suffix(text) else set()


def _files_among(top: str, words: Iterable[str]) -> set[str]:
    keys = {posixpath.normpath(word) for word in words if _is_file_name(word)}
    return {key for key in keys if _is_key(key) and os.path.isfile(f"{top}/{key}")}


def _has_undeclared_match(folder: str, text: str, declared: Iterable[str]) -> bool:
    pattern = Pattern(text)
    if not pattern.top or any(pattern.covers(name) or (is_tree(name) and text.startswith(name)) for name in declared):
        return False
    return os.path.isdir(f"{folder}/{pattern.top}")


def _data_beside(top: str, use: _Use) -> list[str]:
    """Some files in the subfolders of its scripts whose names these may compute."""
    trees = {tree for key in use.scripts for tree in trees_of(key)[-1:]}
    patterns = [text for text in use.mentions.guesses if text.startswith(tuple(trees)) and not is_tree(text)]
    found = (key for text in patterns for key in islice(glob.iglob(text, root_dir=top), 3))
    return [key for key in found if not key.endswith(SUFFIXES)]


def _of_script(folder: str, key: str, modules: frozenset[str]) -> Mentions:
    path = f"{folder}/{key}"
    if key.endswith(".ipynb"):
        return _of_notebook(path, modules)
    text = read_large_text(path, _MAX_TEXT_BYTES)
    first_line = text.partition("\n")[0] if text.startswith("#!") else ""
    if key.endswith(".py") or "python" in first_line:
        return python_mentions.of_source(text, key, modules)
    if key.endswith((".sh", ".bash", ".zsh")) or first_line.endswith("sh"):
        beside = posixpath.dirname(key) or "."
        return CommandMentions().read([text.replace('$(dirname "$0")', beside).replace("$(dirname $0)", beside)])
    found = Mentions(uses_tools=True)
    found.add_text(text)
    if "Rscript" in first_line or key.lower().endswith((".r", ".rmd")):
        found.words.add("R")
    return found


def _of_notebook(path: str, modules: frozenset[str]) -> Mentions:
    found = Mentions(uses_tools=True)
    with suppress(OSError, ValueError, LookupError, TypeError), open(path, "rb") as file:
        notebook = json.load(file)
        text = "\n".join("".join(cell["source"]) for cell in notebook["cells"] if cell["cell_type"] == "code")
        found.update(python_mentions.of_source(_MAGIC.sub(r"\1pass", text), "", modules))
        found.update(CommandMentions().read([line for _, line in _MAGIC.findall(text)]))
        found.words.add(notebook["metadata"]["kernelspec"]["name"])
    return found
