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


def setup(app):
    """Show Mermaid diagrams as text, so that the pages need no scripts from the network."""
    from pygments.lexers.special import TextLexer

    app.add_lexer("mermaid", TextLexer)
