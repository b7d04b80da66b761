"""Sphinx settings for ``make docs``. The source directory is the repository's root."""

project = "multipaxos"
root_doc = "docs/index"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs/**"]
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


def setup(app):
    from pygments.lexers.special import TextLexer

    app.add_lexer("mermaid", TextLexer)  # as text, so that pages load no scripts from the network
    app.connect("autodoc-process-docstring", drop_generated_docstring)
