"""The check of an ended call's files by a caller that has started again."""

import os

from meshflow.processes.runner.changed_files import first_changed_file
from meshflow.protocol.dependencies import Dependency, Kind, Record, encode


def test_a_file_of_another_host_counts_only_if_this_host_sees_it(tmp_path):
    def change(host):
        return first_changed_file([encode(Record(host, (Dependency(Kind.READ, str(tmp_path / "file"), "digest"),)))])

    assert change("another host") == ""
    assert change(os.uname().nodename).endswith("is gone")
    (tmp_path / "file").touch()
    assert change("another host").endswith("has changed")
