"""`make test` covers what `main_features.txt` says."""

import subprocess
import sys

from tests.durations import MAIN_FEATURES, read_durations, read_main_features
from tests.source_tree import refuse

ROOT = MAIN_FEATURES.parents[1]


def test_each_main_feature_names_a_test_that_exists():
    places = [line.partition("[")[0].partition("::") for line in read_main_features()]
    refuse(f"{file} has no {name}" for file, _, name in places if f"def {name}" not in (ROOT / file).read_text())


def test_a_short_run_leaves_out_the_slow_tests_of_a_file_except_its_main_features():
    file = "tests/system/test_node_failures.py"
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "--short", file]
    kept = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()
    slow = [test for test in read_durations() if test.startswith(file)]
    main_features = [test for test in slow if test.startswith(read_main_features())]
    assert [test for test in slow if test in kept] == main_features
    assert 0 < len(main_features) < len(slow)
