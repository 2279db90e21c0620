"""What a function that is called becomes for the core."""

from meshflow.session.calls.calls import CallOptions, PreparedFunction


def test_call_options_are_applied_to_call() -> None:
    prepared = PreparedFunction(CallOptions("gpu", 3, 1.5, at_most_once=True), abs)
    function = prepared.call((-1,)).function
    assert (function.name, function.queue, function.priority, function.timeout_s) == ("abs", "gpu", 3, 1.5)
    assert function.at_most_once
