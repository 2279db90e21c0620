"""The manual as a site, for Sphinx: `make docs`.

The pages are plain Markdown that also reads well in the repository, so they contain no directives. The functions below
add these: the navigation from the tables of `index.md`, and the docstrings of the names in the tables of `api.md`.
"""

import inspect
import re
from importlib import import_module
from pathlib import Path

from docutils import nodes
from pygments.lexers.special import TextLexer
from sphinx import addnodes
from sphinx.ext.napoleon import GoogleDocstring

from meshflow import __version__

project = "MeshFlow"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc"]

# The source folder is the repository, so links between pages are the same there and on the site.
root_doc = "docs/index"
include_patterns = ["*.md", "docs/*.md", "docs/internals/*.md", "benchmarks/README.md"]
exclude_patterns = [".*", "build", "meshflow", "tests"]
myst_heading_anchors = 4
highlight_language = "none"
smartquotes = False  # It would turn `--follow` into a dash.

default_role = "code"
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
autoclass_content = "both"
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"MeshFlow {release}"
html_show_copyright = False
html_copy_source = False

# Members that other parts of MeshFlow call, and users do not.
INTERNAL = """
    KINDS abandon add_packed apply_to ask bind_inputs bind_instance dump_rows for_instances key_values row_identity
    cache_inputs call calling check_known check_order connections declared_inputs
    describe document_form ended ended_as ending epoch fingerprint_parts flow_env flow_image follows from_json give_to
    give_up gives has_files has_free_name has_parts is_observed is_of is_redacted_default kinds label_parts labelled
    keep_notebook shared_mesh
    listen listeners load_script loop made_of make_dag make_dags mark_shared mesh narrow of_function options_here owner
    pack parts perform record_end reduce_in_payload renamed resolved_options result_names returns_result save_notebook
    session set_cached set_exception set_result ship shipped shown snapshot spec splits staged_bytes submit_packed
    submitted_as told value_names warn_of_others warn_of_unknown_tasks with_current_counts wrap
"""
autodoc_default_options = {"exclude-members": ", ".join(INTERNAL.split())}

SECTION = re.compile(r"^## (.*)\n((?:(?!## ).*\n)*)", re.MULTILINE)
PAGE = re.compile(r"^\| \[(.*?)\]\((.*?)\.md\)", re.MULTILINE)
NAMES = re.compile(r"(?<=\| )`[\w`, ]+(?= \|$)", re.MULTILINE)
EXAMPLE = re.compile(r"(^\S.*\n\n)(?=    \S)", re.MULTILINE)
"""The end of a paragraph of a docstring that an indented example follows."""
RAW_TYPES = {r"\[~P\]": "P", r"~typing\.~P": "...", r"~(\w+\.)+": ""}
"""Replacements in the signatures that Sphinx cannot parse: those with a `ParamSpec` or a default factory."""


def with_navigation(section: re.Match[str]) -> str:
    pages = "".join(f"{title} <{path}>\n" for title, path in PAGE.findall(section[2]))
    return f"{section[0]}\n```{{toctree}}\n:hidden:\n:caption: {section[1]}\n{pages}```\n\n"


def with_docstrings(section: re.Match[str]) -> str:
    module = section[1].strip("`")
    names = re.findall(r"\w+", " ".join(NAMES.findall(section[2])))
    linked = NAMES.sub(lambda cell: re.sub(r"`(\w+)`", rf"{{py:obj}}`~{module}.\1`", cell[0]), section[0])
    return "\n".join([linked, "```{eval-rst}", *(directive(module, name, section.string) for name in names), "```\n\n"])


def directive(module: str, name: str, page: str) -> str:
    value = getattr(import_module(module), name)
    if inspect.isroutine(value):
        return f".. autofunction:: {module}.{name}\n"
    if not inspect.isclass(value):
        return f".. py:data:: {module}.{name}\n   :type: {type(value).__name__}\n"
    if issubclass(value, BaseException):
        return f".. autoexception:: {module}.{name}\n   :members:\n   :show-inheritance:\n"
    # Members of foreign base classes, and of those on this page, are described there.
    bases = [base for base in value.__mro__[1:] if f"`{base.__name__}`" in page or not is_ours(base)]
    options = ["members:", "undoc-members:", f"inherited-members: {', '.join(base.__name__ for base in bases)}"]
    if name == "AsyncFuture":  # Other classes have a public `source`.
        options.append("exclude-members: +source")
    if bases[0] is value.__base__ and (is_ours(bases[0]) or bases[0].__module__.startswith("concurrent.")):
        options.append("show-inheritance:")
    return f".. autoclass:: {module}.{name}\n" + "".join(f"   :{option}\n" for option in options)


def is_ours(cls: type) -> bool:
    return cls.__module__.startswith("meshflow.")


def add_directives(app, page: str, source: list[str]) -> None:
    additions = {"docs/index": with_navigation, "docs/internals/index": with_navigation, "docs/api": with_docstrings}
    if add := additions.get(page):
        source[0] = SECTION.sub(add, source[0])


def convert_docstring(app, kind, name, value, options, lines: list[str]) -> None:
    """All as that of a function: in that of an attribute, napoleon would take the text before a colon for a type."""
    text = EXAMPLE.sub(r"\1.. code-block:: python\n\n", "\n".join(lines))
    lines[:] = GoogleDocstring(text, what="function").lines()


def correct_return_type(app, kind, name, value, options, parameters, returned) -> tuple[str, str] | None:
    """Sphinx reads the signature of the blocking method that an async one wraps."""
    if name.startswith("meshflow.Async") and (returned or "").endswith(".RunHandle"):
        return parameters, "~meshflow.AsyncRunHandle"
    return None


def shorten_types(app, document: nodes.document) -> None:
    for signature in document.findall(addnodes.desc_signature):
        for link in list(signature.findall(addnodes.pending_xref)):
            if link["reftarget"] == "type":  # This is the built-in class, not an attribute with its name.
                link.parent.replace(link, nodes.Text("type"))
        for node in list(signature.findall(nodes.Text)):
            text = node.astext()
            for pattern, replacement in RAW_TYPES.items():
                text = re.sub(pattern, replacement, text)
            node.parent.replace(node, nodes.Text(text))


def add_front_page(app, error: Exception | None) -> None:
    Path(app.outdir, "index.html").write_text(f'<meta http-equiv="refresh" content="0; url={root_doc}.html">\n')


def setup(app) -> None:
    app.add_lexer("mermaid", TextLexer)  # Diagrams appear as text, so that the site loads no script from elsewhere.
    app.connect("source-read", add_directives)
    app.connect("autodoc-process-docstring", convert_docstring)
    app.connect("autodoc-process-signature", correct_return_type)
    app.connect("doctree-read", shorten_types)
    app.connect("build-finished", add_front_page)
