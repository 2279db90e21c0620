"""What `meshflow up --restart HOST` says of a host that has no member."""

from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from meshflow.machines import node_process, restart


@pytest.mark.parametrize(
    ("process", "advice"), [(None, "it has no node; start one"), ({"pid": 7}, "meshflow down far && meshflow up far")]
)
def test_a_node_that_is_cut_off_is_not_taken_for_none(
    monkeypatch: pytest.MonkeyPatch, process: dict[str, int] | None, advice: str
) -> None:
    session = Mock(call=lambda function, *_: process if function is node_process.running else "far")
    monkeypatch.setattr(restart, "Visit", Mock(return_value=Mock(session=session)))
    monkeypatch.setattr(restart, "open_mesh", Mock(return_value=Mock(living=list)))
    monkeypatch.setattr(restart, "meant_hosts", lambda _, hosts: hosts)
    _, errors = restart.Restart(Mock(), Mock(hosts=["far"], installs=False), print, ExitStack()).plan()
    assert advice in str(errors["far"])
