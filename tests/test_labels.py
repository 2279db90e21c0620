"""Values as short texts."""

from dataclasses import dataclass
from datetime import date
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from meshflow.labels import label_of, labels_after, labels_of, without_colors, without_secrets


class Point(NamedTuple):
    sample: str
    kelvin: float


@dataclass
class Scan:
    beamline: str
    number: int


class Broken:
    @property
    def shape(self) -> tuple[int, ...]:
        raise OSError("the file is closed")


@pytest.mark.parametrize(
    ("cells", "first"),
    [
        (["S41", "S42"], "scan=S41"),
        ([0.1 + 0.2, 3.7e-9], "scan=0.3"),
        ([date(2026, 3, 1), date(2026, 3, 2)], "scan=2026-03-01"),
        ([("S41", 300), ("S42", 4)], "scan=(S41, 300)"),
        ([list(range(1000)), []], "scan=[0, 1, 2, 3, 4, 5, …]"),
        ([Point("S41", 4.2), Point("S42", 77.0)], "sample=S41 kelvin=4.2"),
        ([Scan("P02", 7), Scan("P02", 8)], "number=7"),
        ([{**dict.fromkeys("abcdefgh", 1), "sample": name} for name in ("S41", "S42")], "sample=S41"),
        ([Path(f"/gpfs/beamline/2026/proposal-11018/raw/{n}/data.h5") for n in ("S41", "S42")], "scan=…/S41/data.h5"),
        (["sftp://ada:hunter2@lab/a", "b"], "scan=sftp://ada:***@lab/a"),
        ([{"user": "ada", "password": "hunter2"}], "user=ada password=***"),
        (["two\nlines \x1b[31mred\x1b[0m", "b"], "scan=two lines red"),
        ([Broken(), b"12"], "scan=<Broken>"),
        ([SimpleNamespace(site="P02", sample=name) for name in ("S41", "S42")], "sample=S41"),
        ([b"S41", b"S42"], "scan=S41"),
        ([f"/data/{'long_' * 6}{name}/{'deep/' * 9}data.h5" for name in "AB"], f"scan=…/{'long_' * 6}A/…"),
        ([10**5000, 1], "scan=<int>"),
    ],
)
def test_row_label_uses_distinguishing_values(cells: list[object], first: str) -> None:
    assert labels_of({"scan": cells})[0] == first


def test_constant_columns_are_omitted_from_labels() -> None:
    found = labels_of({"dark": ["d.h5"] * 2, "scan": ["S41", "S42"], "kelvin": [4, 77]})
    assert found == ["scan=S41 kelvin=4", "scan=S42 kelvin=77"]


def test_arrays_are_labeled_by_shape_and_numpy_scalars_as_numbers() -> None:
    numpy = pytest.importorskip("numpy")
    values = {"frame": numpy.zeros((3, 4)), "q": numpy.float32(0.1), "n": numpy.int64(3), "xy": numpy.array([1, 2])}
    assert label_of(values) == "frame=<ndarray 3x4> q=0.1 n=3 xy=[1, 2]"


def test_arguments_exceeding_label_width_are_omitted_whole() -> None:
    assert label_of({"sample": "S41", "tolerance": 3.7e-9, "n": 5}, 24) == "sample=S41 n=5 …"


def test_secrets_are_hidden_by_their_names_and_in_addresses() -> None:
    values = {"api_token": "abc", "max_tokens": 5, "db": {"url": "postgresql://ada:hunter2@lab/x"}}
    assert without_secrets(values) == {"api_token": "***", "max_tokens": 5, "db": {"url": "postgresql://ada:***@lab/x"}}
    assert label_of(values) == "api_token=*** max_tokens=5 db={url=postgresql://ada:***@lab/x}"


def test_escape_codes_are_removed() -> None:
    assert without_colors("\x1b[1;38;5;2mok\x1b(B\x1b[m \x1b]8;;file:///a\x1b\\a\x1b]8;;\x1b\\\x1b[K") == "ok a"


@pytest.mark.parametrize("samples", [2, 49])
def test_labels_have_the_fields_that_tell_rows_apart(samples: int) -> None:
    rows = [
        {
            "bam": f"aligned/S{n}.bam",
            "lanes": [n, 1],
            **dict.fromkeys("abcd", n % 2),
            "sample": f"S{n}",
            "contig": contig,
        }
        for n in range(2 * samples)
        for contig in ("chr1", "chr2", "chr3")
    ]
    found = labels_of({"row": rows})
    assert found[-1].startswith(f"sample=S{2 * samples - 1} contig=chr3")
    assert len(set(found)) == len(rows)


def test_own_label_is_kept_if_earlier_ones_are_the_same() -> None:
    earlier = [f"sample=S1 note={'x' * 45}"] * 2
    assert labels_after(earlier, ["contig=1", "contig=2"]) == ["contig=1 sample=S1 …", "contig=2 sample=S1 …"]


def test_a_field_that_only_some_rows_have_tells_them_apart() -> None:
    assert len(set(labels_of({"settings": [{"lr": 0.01}, {"lr": 5}, {"lr": 0.01, "warm": True}]}))) == 3
