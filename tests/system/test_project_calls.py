"""Calls of a client leave the results and files that they give in its own process, on whichever hosts they run."""

import json
import os
from textwrap import dedent, indent

import pytest

from tests.system.folder_idioms import FILES, HEAD, USING_FILES, WITHOUT_FILES
from tests.system.test_project_folder import HAS_COPY, PRELUDE, Project, mesh, node_file, project  # noqa: F401

pytestmark = pytest.mark.system

MOVED = "calls run only on hosts that see your folder"
OWN_FILES = "calls used a host's own files instead of yours, on other"
OUTDATED = {name: text.replace("3", "0").replace("2", "0") for name, text in FILES.items() if "exc" not in name}

CALLING = """
import contextlib, time, meshflow

def block(path):
    open(path, "w").close()
    while os.path.exists(path):
        time.sleep(0.02)

@contextlib.contextmanager
def home_is_busy(client):
    path = MARKS + "/blocked"
    client.options(queue="near", timeout=100).submit(block, path)
    while not os.path.exists(path):
        time.sleep(0.02)
    yield
    os.remove(path)

def first_on_other(client, calls):
    '''`other` gets the calls while `home` has no free slot.'''
    with home_is_busy(client):
        futures = {name: submit() for name, submit in calls.items()}
        client.options(priority=-1).submit(int).result()
    return {name: future.result() for name, future in futures.items()}

def read(name="gain.txt"):
    note("read")
    return Path(name).read_text()
"""


def program(project: Project, source: str) -> str:  # noqa: F811
    """For `python -c`, which has no script, like a notebook."""
    marks = str(project.marks)
    return f"{HEAD}{PRELUDE.format(marks=marks)}MARKS = {marks!r}\n{CALLING}\n{source}".replace("__file__", "'.'")


def call(project: Project, source: str, *, on_other=None, host="home"):  # noqa: F811
    """Runs a program that has a `client`, and returns its `result`. `other` has a copy with the files `on_other`."""
    main = f"with meshflow.Client() as client:\n{indent(dedent(source), '    ')}\nprint(json.dumps(result))"
    script = f"MARKS = {str(project.marks)!r}\n{CALLING}\n{main}"
    project.create(script, host=host)
    if on_other:
        project.create(script, on_other, host="other")
    output = project.python("flow.py", host=host)
    return None if project.code else json.loads(output.splitlines()[-1])


@pytest.mark.parametrize("options", ["", "cache=True", "here=True"])
@pytest.mark.parametrize("copy", [None, OUTDATED], ids=["no folder", "outdated copy"])
@pytest.mark.older_python  # For h5py.
def test_idioms_give_what_they_give_in_the_program(project, copy, options):  # noqa: F811
    idioms = USING_FILES | WITHOUT_FILES
    source = "".join(
        f"def {name}_call(_):\n    note({name!r})\n{indent(body, '    ')}\n" for name, body in idioms.items()
    )
    source += f"functions = {{name: globals()[name + '_call'] for name in {[*idioms]}}}\n"
    expected = call(project, source + "result = {name: each('') for name, each in functions.items()}")
    files = project.files()
    for mark in project.marks.iterdir():
        mark.unlink()

    source += f"scope = client.options({options})\n"
    source += "result = first_on_other(client, {n: lambda f=f: scope.submit(f, MARKS) for n, f in functions.items()})"
    assert call(project, source, on_other=copy) == expected
    script = {"project/flow.py": b""}
    assert project.files() | script == files | script
    on_other = {os.path.normpath(f"project/{name}"): text.encode() for name, text in (copy or {}).items()}
    assert project.files("other") | script == on_other | script
    assert not [each for each in project.hosts["other"].home.iterdir() if not each.name.startswith(".")]
    if options != "here=True":
        assert MOVED in project.said
    if options != "here=True" and not copy:  # The use of a copy also discards the calls that run beside it.
        assert {name: project.hosts_of(name) for name in WITHOUT_FILES} == {name: ["other"] for name in WITHOUT_FILES}
        assert HAS_COPY not in project.said


def test_the_other_calls_of_a_function_do_not_try_the_stand_in_again(project):  # noqa: F811
    source = """
    first_on_other(client, {"read": lambda: client.submit(read)})
    result = client.gather(client.map(read, ["gain.txt"] * 50))
    """
    assert call(project, source) == ["2"] * 50
    assert project.hosts_of("read") == ["other"] + ["home"] * 51
    assert project.said.count(f"{MOVED}, because they use its files: 'read' (gain.txt)") == 1


@pytest.mark.parametrize(
    "submit", ["client.submit(read, os.path.abspath('gain.txt'))", "client.options(at_most_once=True).submit(read)"]
)
def test_calls_that_name_the_project_or_may_run_only_once_start_there(project, submit):  # noqa: F811
    assert call(project, f"result = first_on_other(client, {{'': lambda: {submit}}})['']", on_other=OUTDATED) == "2"
    assert project.hosts_of("read") == ["home"]


@pytest.mark.parametrize("look", ["os.path.exists('new')", "shell('test -e new && echo yes') == 'yes\\n'"])
def test_a_call_sees_what_the_program_has_created_since_its_first_call(project, look):  # noqa: F811
    source = f"""
    first_on_other(client, {{}})
    Path("new").touch()
    result = first_on_other(client, {{"look": lambda: client.submit(lambda: {look})}})
    """
    assert call(project, source) == {"look": True}


def test_a_file_that_only_the_folder_of_a_node_has_is_found(project, node_file):  # noqa: F811
    node_file("other", "dark.txt")
    assert call(project, "with home_is_busy(client):\n    result = client.submit(read, 'dark.txt').result()") == "other"
    assert "calls used relative paths" in project.said


@pytest.mark.parametrize(
    "submit",
    ["options(queue='far').submit(read, os.path.abspath('gain.txt'))", "options(queue='far', here=True).submit(read)"],
)
def test_calls_that_only_another_host_may_run_say_that_they_have_used_its_copy(project, submit):  # noqa: F811
    assert call(project, f"result = client.{submit}.result()", on_other=OUTDATED) == "0"
    assert f"{OWN_FILES} ({project.path}" in project.said


def test_calls_start_in_the_project_on_another_host_that_sees_it(project):  # noqa: F811
    (project.marks / "gain.txt").write_text("5")
    project.path = str(project.marks)
    source = "with meshflow.Client() as client, home_is_busy(client):\n    print(client.submit(read).result())"
    assert project.python("-c", program(project, source)) == "5\n"
    assert (project.hosts_of("read"), project.said) == (["other"], "")


def test_calls_that_only_another_host_may_run_start_in_the_project_if_it_sees_that(project, node_file):  # noqa: F811
    (project.marks / "gain.txt").write_text("5")
    project.path = str(project.marks)
    node_file("other", "gain.txt")
    node_file("other", "dark.txt")
    source = "with meshflow.Client() as client:\n    far = client.options(queue='far')\n"
    source += "    print(far.submit(read).result(), far.submit(lambda: read('dark.txt')).result())"
    assert project.python("-c", program(project, source)) == "5 other\n"


@pytest.mark.parametrize(
    "expression",
    [
        "client.submit(lambda: __import__('colorsys').ONE_THIRD and 1).result()",
        "client.submit(helper.one).result()",
        "client.submit(lambda function: function(), helper.one).result()",
        "meshflow.Executor(initializer=helper.one).submit(helper.one).result()",
    ],
)
def test_the_modules_of_a_session_are_no_files_of_the_project(project, expression):  # noqa: F811
    project.create("", FILES | {"helper.py": "def one():\n    return 1"})
    source = f"import helper\nwith meshflow.Client() as client, home_is_busy(client):\n    print({expression})"
    assert (project.python("-c", program(project, source)), project.said) == ("1\n", "")


NESTED = """
def look():
    note("look")
    return os.path.exists("gain.txt") and Path("gain.txt").read_text()

@task(queue={queue!r})
def outer():
    note("outer")
    with meshflow.Client() as client:
        return {call}

@workflow
def main():
    return outer()
"""


def test_a_call_of_a_task_in_the_project_moves_there(project):  # noqa: F811
    source = NESTED.format(queue="near", call="first_on_other(client, {'': lambda: client.submit(look)})['']")
    project.create(f"MARKS = {str(project.marks)!r}\n{CALLING}{source}")
    assert project.submit() == "2"
    assert project.hosts_of("look") == ["other", "home"]


def test_a_call_of_a_task_in_a_stand_in_starts_in_the_project(project):  # noqa: F811
    source = NESTED.format(queue="task", call="client.options(queue='near').submit(look).result()")
    project.create(f"import meshflow\n{source}")
    assert project.submit(first_on_other=["outer"]) == "2"
    assert (project.hosts_of("outer"), project.hosts_of("look")) == (["other"], ["home"])
