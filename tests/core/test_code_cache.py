"""Which code is at hand."""

from meshflow.core.worker.worker import CodeCache


def test_code_lookup_succeeds_only_if_all_digests_are_cached() -> None:
    codes = CodeCache(100)
    codes.add({"a": b"1", "b": b"2"})
    assert codes.find(["a", "b"]) == {"a": b"1", "b": b"2"}
    assert codes.find(["a", "c"]) is None


def test_least_recently_used_code_is_evicted_first() -> None:
    codes = CodeCache(10)
    for digest in "abc":
        codes.add({digest: bytes(3)})
    codes.find(["a"])
    codes.add({"d": bytes(3)})
    assert [codes.find([digest]) is not None for digest in "abcd"] == [True, False, True, True]


def test_newest_code_is_kept_even_if_larger_than_cache() -> None:
    codes = CodeCache(10)
    codes.add({"a": bytes(3)})
    codes.add({"b": bytes(30), "c": bytes(30)})
    assert codes.find(["b", "c"]) is not None
    assert codes.find(["a"]) is None


def test_re_added_code_is_counted_once_and_becomes_most_recent() -> None:
    codes = CodeCache(10)
    for _ in range(10):
        codes.add({"a": bytes(4)})
    codes.add({"b": bytes(4)})
    codes.add({"a": bytes(4)})
    codes.add({"c": bytes(4)})
    assert [codes.find([digest]) is not None for digest in "abc"] == [True, False, True]


def test_number_of_cached_codes_is_bounded() -> None:
    codes = CodeCache(10**9)
    for number in range(1000):
        codes.add({str(number): b"x"})
    assert [codes.find([digest]) is not None for digest in ("0", "999")] == [False, True]
