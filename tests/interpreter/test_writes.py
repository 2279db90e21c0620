"""The names through which code may change something are found in its byte code."""

import pytest

from meshflow.interpreter.writes import Writes, writes_of


def writes_in(body):
    namespace = {}
    exec(f"def function(key, value):\n    {body}", namespace)
    return writes_of([namespace["function"].__code__])


@pytest.mark.parametrize(
    ("body", "targets"),
    [
        ("TABLE[key] = value", "TABLE"),
        ("TABLE[KEY][OTHER + 1] = VALUE", "TABLE"),
        ("TABLE[1:key] = VALUE", "TABLE"),
        ("TABLE[key] += VALUE", "TABLE"),
        ("del TABLE[KEY]", "TABLE"),
        ("TABLE[key] = ONE if value else TWO", "TABLE"),
        ("config.beam.energy = VALUE", "config beam energy"),
        ("config.energy *= VALUE", "config energy"),
        ("return config.TABLE.setdefault(KEY, 1)", "config TABLE"),
        ("setattr(config, KEY, VALUE)", "config"),
        ("config.current(KEY, fresh=True)[key] = value", "current"),
        ("current(*KEYS)[key] = value", "current"),
        ("own = TABLE; own[key] = value", "TABLE"),
        ("from config import TABLE as own; own[key] = value", "TABLE"),
        ("own = TABLE.copy(); own[key] = value", "copy"),
        ("own = TABLE * 2; own[key] = value", ""),
        ("own = [TABLE]; own.append(VALUE)", ""),
        ("own = {}; own[KEY] = TABLE[key]", ""),
        ("return TABLE.get(key) + len(TABLE)", ""),
    ],
)
def test_the_targets_of_changes(body, targets):
    assert writes_in(body).targets == {*targets.split()}


def test_a_global_variable_that_gets_another_value():
    assert writes_in("global LEVEL; LEVEL = OTHER") == Writes(globals={"LEVEL"})


def test_only_a_call_whose_result_is_dropped_is_there_for_its_effect():
    writes = writes_in("model.train(DATA, out=LOSS); return other.predict(INPUT)")
    assert writes == Writes(receivers={"model"}, arguments={"DATA", "LOSS"}, callees={"train", "predict"})
