"""The files that a script loads count as code of the command that starts it."""

import os
from pathlib import Path

import pytest

from meshflow.dependencies.commands import parse_command


@pytest.mark.parametrize(
    "files",
    [
        {"bin/a.pl": "use lib $FindBin::Bin; use Near;", "bin/Near.pm": "require My::Far;", "lib/My/Far.pm": "1;"},
        {"bin/a": "#!/usr/bin/perl\nuse parent qw(My::Base);", "bin/lib/My/Base.pm": "1;"},
        {"bin/a.pl": 'use lib "$FindBin::Bin/../own";\nuse Own;', "own/Own.pm": "1;"},
        {"bin/a.pl": "use Site;", "site/Site.pm": "1;"},
        {"bin/a.R": 'source(file.path(here, "b.R"))', "bin/b.R": 'source("deep/c.R")', "bin/deep/c.R": "1"},
        {
            "bin/a.sh": '. "$(dirname "$0")/b.inc"',
            "bin/b.inc": "source $HERE/common",
            "bin/common": ". c",
            "bin/c": ":",
        },
    ],
)
@pytest.mark.parametrize("is_linked", [False, True])
def test_libraries_beside_a_script_are_code(tmp_path: Path, files: dict[str, str], is_linked: bool) -> None:
    for name, text in {**files, "bin/Unused.pm": "1;", "work/data": ""}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    script = tmp_path / next(iter(files))
    if is_linked:
        (link := tmp_path / "work" / script.name).symlink_to(script)
        script = link
    variables = {"PATH": os.defpath, "PERL5LIB": str(tmp_path / "site")}
    found = parse_command(["sh", "-c", str(script)], str(tmp_path / "work"), variables)
    own = {Path(path).resolve() for path in found.code if path.startswith(str(tmp_path))}
    assert own == {tmp_path / name for name in files}
