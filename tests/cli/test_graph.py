"""What `graph` writes."""

from xml.etree import ElementTree

from meshflow.cli.commands.graph import as_dot, as_mermaid, as_svg
from meshflow.views.graph import draw_dag
from meshflow.views.run import TaskView
from tests.cli.conftest import Run
from tests.core.builders import dag

SPEC = dag("a b", "a>b")
DRAWINGS = {'my "dag" <1>': draw_dag(SPEC, [TaskView("a"), TaskView('b"<&')])}


def test_graph_lists_tasks_with_their_dependencies(run: Run) -> None:
    assert run("graph", "simple").stdout == "main_dag\n  put_task\n  print_task  after put_task\n"


def test_names_are_escaped_in_dot_mermaid_and_svg() -> None:
    assert as_dot(DRAWINGS).splitlines()[3] == '  subgraph cluster_0 { label="my \\"dag\\" <1>"'
    assert 'd0["my #34;dag#34; #60;1#62;"]' in as_mermaid(DRAWINGS)
    texts = [each.text for each in ElementTree.fromstring(as_svg(DRAWINGS)).iter("{http://www.w3.org/2000/svg}text")]
    assert texts == ['my "dag" <1>', "a", "b"]


def test_edges_point_from_parent_to_child() -> None:
    assert "    d0n0 -> d0n1" in as_dot(DRAWINGS).splitlines()
    assert "    d0n0 --> d0n1" in as_mermaid(DRAWINGS).splitlines()
