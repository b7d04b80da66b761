"""Sphinx settings for ``make docs``. The source directory is the repository's root."""

import inspect
import re
from pathlib import Path

OLD_NAMES = set(re.findall(r"\w+", Path(__file__).with_name("compatibility.md").read_text("utf-8")))

CLIENT_PLUMBING = {
    *("cancelled_with", "end_leases", "error", "execute_or_undo", "leases", "move", "rest", "run"),
    *("saw", "start_query", "wait_for_cleanup"),
}
"""Client methods that only the library calls. Released programs may too, so they stay."""

project = "multipaxos"
root_doc = "docs/index"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs/**"]
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]

myst_heading_anchors = 4
autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
napoleon_use_ivar = True

html_theme = "furo"
html_title = project
html_show_copyright = False


def drop_generated_docstring(app, what, name, member, options, lines):
    """Remove the docstring that Python gives to each field of a named tuple."""
    if lines and lines[0].startswith("Alias for field number"):
        lines.clear()


def skip_old_name(app, what, name, member, skip, options):
    """Omit the aliases that keep the names of earlier releases working."""
    is_definition = inspect.isclass(member) or inspect.isfunction(member)
    is_alias = is_definition and member.__module__ != "builtins" and member.__name__ != name
    return True if is_alias and name in OLD_NAMES else None


def skip_client_plumbing(app, what, name, member, skip, options):
    """Omit ``CLIENT_PLUMBING`` from the async and the blocking client."""
    module = getattr(getattr(member, "fget", member), "__module__", None) or ""
    return True if name in CLIENT_PLUMBING and module.startswith("paxos.client.") else None


def setup(app):
    app.connect("autodoc-skip-member", skip_old_name)
    app.connect("autodoc-skip-member", skip_client_plumbing)
    app.connect("autodoc-process-docstring", drop_generated_docstring)
