"""A step that computes the name of an optional file gets the file, or its run names it."""

import pytest

from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import CommandMentions, Mentions
from meshflow.tasks.computed_names import ComputedNames

FILES = (
    *("data/s1.csv", "data/s2.csv", "data/s1.meta", "data/notes.txt", "out/s1.txt", "s1.exclude", "../beside.txt"),
    *("config/s1.yml", "overrides/s1/params.ini", "logs/old.log"),
)
INPUTS = {"data/${sample}.csv"}
OUTPUTS = {"out/${sample}.txt"}


@pytest.fixture
def computed(tmp_path):
    top = tmp_path / "project"
    for key in FILES:
        (top / key).parent.mkdir(parents=True, exist_ok=True)
        (top / key).touch()
    return ComputedNames(str(top), INPUTS, OUTPUTS)


def in_r(text):
    found = Mentions()
    found.add_text(text)
    return found


def in_shell(text):
    return CommandMentions().read([text])


@pytest.mark.parametrize(
    ("mentions", "expected"),
    [
        (in_r("file.exists(sub('csv$', 'meta', path))"), "data/*.meta"),
        (in_r("d <- 'config'; file.exists(file.path(d, paste0(s, '.yml')))"), "config/*.yml"),
        (in_r("tryCatch(readLines(file.path(d, 'overrides', s, 'params.ini')))"), "overrides/*/params.ini"),
        (in_r("file.exists(file.path(dirname(path), 'notes.txt'))"), "data/notes.txt"),
        (in_shell('[ -e "$s.exclude" ] && echo yes'), "*.exclude"),
        (python_mentions.of_source("try: open(Path(x).parent / 'notes.txt')\nexcept OSError: pass"), "data/notes.txt"),
    ],
)
def test_the_texts_of_the_code_spell_the_path(computed, mentions, expected):
    assert any(expected in found for found in computed.spelled(mentions, INPUTS | OUTPUTS))


@pytest.mark.parametrize(
    "mentions",
    [
        in_r("readLines(sub('csv$', 'meta', path))"),
        in_r("stopifnot(file.exists(path)); file.exists(file.path('out', name)); file.exists('data')"),
        in_shell('mkdir logs || true; [ -f "$1" ] || exit 1'),
    ],
)
def test_required_declared_and_created_paths_are_not_searched(computed, mentions):
    assert computed.spelled(mentions, INPUTS | OUTPUTS) == ([], ["data/*.txt"] * mentions.tolerates_missing_files)


@pytest.mark.parametrize(
    ("mentions", "inputs", "expected"),
    [
        (in_r("list.files(dirname(path))"), INPUTS, ["data/notes.txt", "data/s1.meta"]),
        (in_shell('ls "$(dirname "$1")"'), INPUTS, ["data/notes.txt", "data/s1.meta"]),
        (in_shell("cat data/*.csv"), INPUTS, []),
        (in_shell("cat data/*.csv"), {"data/s1.csv"}, ["data/s2.csv"]),
    ],
)
def test_a_listing_of_declared_inputs_names_the_others(computed, mentions, inputs, expected):
    assert computed.left_out_of_listings(mentions, inputs, mentions.patterns) == expected


def test_an_undeclared_file_above_the_project_is_named(computed):
    mentions = in_shell("cat ../beside.txt ../absent.txt")
    assert computed.beside_project(mentions, INPUTS) == ["../beside.txt"]
    assert computed.beside_project(mentions, {"../beside.txt"}) == []


@pytest.mark.parametrize(
    ("mentions", "is_reported"),
    [
        (in_shell("mate=${1/_R1/_R2}\nif [ -f $mate ]; then\n  cat $mate\nfi"), True),
        (in_shell("ls | grep run"), True),
        (in_r("if (file.exists(file.path(cfg$masks, s))) mask()"), True),
        (in_r("list.files(pattern = 'csv')"), True),
        (in_r("dir.exists('logs')"), True),
        (python_mentions.of_source("os.listdir()"), True),
        (in_shell('if [ ! -f "$1" ]; then\n  exit 1\nfi; cp "$1" .'), False),
        (in_r("stopifnot(file.exists(path))\nif (!dir.exists(d)) dir.create(d)\nfile.exists('a.txt')"), False),
        (python_mentions.of_source("os.path.exists(name)"), False),
    ],
)
def test_code_that_may_use_any_file_is_told_of_the_others(computed, mentions, is_reported):
    expected = ["s1.exclude", "data/notes.txt", "data/s1.meta", "logs/old.log", "overrides/s1/params.ini"]
    assert computed.maybe_missed(mentions, ["config/*.yml", "data/*"], INPUTS) == (expected if is_reported else [])
