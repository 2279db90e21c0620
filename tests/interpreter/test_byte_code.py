"""What code does is told apart from how it is documented."""

import pytest

from meshflow.interpreter.byte_code import digest_of_source, parts

PLAIN = """
def f(x):
    return None if x else "a"
class A:
    y: int = 1
    def g(self, *more, z=3): return z
"""
DOCUMENTED = '''
"""A module."""
def f(x: int) -> "str | None":
    """What it does."""
    # A comment.
    return None if x else "a"
class A:
    """A class."""
    y: int = 1
    def g(self, *more: str, z: float = 3) -> float: return z
'''


def told(source: str) -> object:
    def all_of(code: object) -> object:
        if not hasattr(code, "co_code"):
            return code
        own, constants = parts(code)
        return own, [all_of(each) for each in constants]

    return all_of(compile(source, "", "exec"))


def test_digest_ignores_docstrings_comments_and_function_annotations() -> None:
    assert digest_of_source(PLAIN.encode()) == digest_of_source(DOCUMENTED.encode())


@pytest.mark.parametrize(("before", "after"), [('"a"', '"b"'), ("y: int", "y: float"), ("z=3", "z=4"), ("(x)", "(y)")])
def test_any_other_change_alters_digest(before: str, after: str) -> None:
    assert told(PLAIN) != told(PLAIN.replace(before, after))
    assert digest_of_source(PLAIN.encode()) != digest_of_source(PLAIN.replace(before, after).encode())


def test_docstrings_affect_digest_if_code_reads_them() -> None:
    reading = "print(__doc__)\n"
    assert len({digest_of_source(f'"""{text}"""\n{reading}'.encode()) for text in ("One.", "Two.")}) == 2


def test_digest_distinguishes_functions_with_many_constants() -> None:
    many = ", ".join(f"{number}.5 * x" for number in range(300))
    text = f"def f(x):\n    return {many}, 'last'"
    assert told(text) == told(text)
    assert told(text) != told(text.replace("last", "lost"))
    assert told(text) != told(text.replace("299.5", "399.5"))


@pytest.mark.parametrize("line_count", [1, 300])
def test_digest_ignores_line_number_of_class(line_count: int) -> None:
    assert told("# A comment.\n" * line_count + PLAIN) == told(PLAIN)
    assert told("class A:\n    y = 1") != told("class A:\n    y = 2")
