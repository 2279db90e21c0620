"""Logs in the form that strace 6.1 writes."""

from meshflow.dependencies.strace_log import read_log, start_of


def read(text: str):
    return read_log(f"1 {start_of('/work')}\n{text}".splitlines(keepends=True))


def test_a_child_starts_in_the_folder_of_its_parent_even_if_it_is_logged_first():
    found = read(
        '1  chdir("cal") = 0\n'
        '2  execve("./tool", [...], 0x1 /* 2 vars */) = 0\n'
        '2  chdir("/elsewhere") = 0\n'
        "1  vfork()   = 2\n"
        '1  access("mask", R_OK) = -1 ENOENT (No such file or directory)\n'
    )
    assert ([*found.started], [*found.missing], found.gap) == (["/work/cal/tool"], ["/work/cal/mask"], "")


def test_names_are_decoded_and_are_never_taken_for_flags():
    found = read(
        '1  openat(3</da\\76ta>, "\\303\\251 \\"O_WRONLY\\") = 3", O_RDONLY) = 4</x>\n'
        '1  openat(AT_FDCWD</work>, "log", O_WRONLY|O_CREAT|O_APPEND, 0666) = 3</work/log>\n'
        '1  renameat2(AT_FDCWD</work>, "a", AT_FDCWD</work>, "/b", RENAME_NOREPLACE) = 0\n'
    )
    assert [*found.read] == ["/work", '/da>ta/é "O_WRONLY") = 3']
    assert ([*found.appended], [*found.written]) == (["/work/log"], ["/work/a", "/b"])


def test_what_the_log_cannot_show_is_a_gap():
    assert "io_uring" in read("1  io_uring_setup(256, {flags=0}) = 3<anon_inode:[io_uring]>\n").gap
    assert "cut off" in read('1  openat(AT_FDCWD</work>, "a').gap
