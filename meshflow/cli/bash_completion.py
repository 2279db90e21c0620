"""Completion for bash, in the place of click's.

Bash splits words at `:`, `=` and `@`, and inserts completions as they are. So this reads the typed line itself, and
escapes what it offers.
"""

import os
import re

from click.shell_completion import BashComplete, CompletionItem, split_arg_string

_SOURCE = """\
%(complete_func)s() {
    local answer line=${COMP_LINE:0:COMP_POINT}
    COMPREPLY=()
    while IFS= read -r answer; do
        case $answer in
            plain,*) COMPREPLY+=("${answer#*,}") ;;
            dir,*) compopt -o dirnames ;;
            file,*) compopt -o default ;;
        esac
    done < <(_MESHFLOW_LINE=$line _MESHFLOW_WORD=$2 %(complete_var)s=bash_complete "${1/#\\~/$HOME}")
}

complete -o nosort -F %(complete_func)s %(prog_name)s
"""


class Bash(BashComplete):
    """Also answers the script of click, which users may have saved."""

    source_template = _SOURCE
    _prefix_length = 0
    """The length of that beginning of the word which bash does not replace."""
    _escapes = False

    def get_completion_args(self) -> tuple[list[str], str]:
        """The words before the cursor, and the one at it."""
        line, word = os.environ.get("_MESHFLOW_LINE"), os.environ.get("_MESHFLOW_WORD", "")
        if line is None:
            return super().get_completion_args()
        *before, incomplete = split_arg_string(f"{line}.")  # The point keeps an empty word.
        self._escapes = not line.removesuffix(word).endswith(("'", '"'))
        self._prefix_length = len(incomplete) - 1 - len(re.sub(r"\\(.)", r"\1", word) if self._escapes else word)
        if incomplete.startswith("-") and "=" in incomplete:  # click completes only the value.
            self._prefix_length -= incomplete.index("=") + 1
        return before[1:], incomplete[:-1]

    def format_completion(self, item: CompletionItem) -> str:
        """A line for the script."""
        value = str(item.value)[max(0, self._prefix_length) :]
        return f"{item.type}," + (re.sub(r"[^\w@%+=:,./-]", r"\\\g<0>", value) if self._escapes else value)
