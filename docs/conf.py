"""Sphinx settings for ``make docs``. The source directory is the repository's root."""

import gc
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))
gc.set_threshold(200_000)  # a build creates millions of long-lived objects

project = "multipaxos"
root_doc = "docs/index"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs/**"]
include_patterns += ["examples/cloud_edge/README.md"]
extensions = ["myst_parser", "sphinx.ext.autodoc", "docs.api_reference", "docs.sidebar"]

myst_heading_anchors = 4
autodoc_member_order = "bysource"
maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = project
html_static_path = ["static"]
html_css_files = ["reference.css"]
html_show_copyright = False
