"""A Sphinx extension that derives the sidebar from the tables that list the pages.

The pages then need no ``toctree`` directives, which would show as code in the repository.
"""

import re

API_PAGES = (
    "nodes state-machines clients errors configuration-store recipes tasks task-log edges"
    " administration testing transports storage core"
)
ROW = re.compile(r"^\| \[(.+)\]\((.+)\.md\) \|", re.MULTILINE)


def toctree(*lines):
    return "\n".join(["\n```{toctree}", ":hidden:", *lines, "```\n"])


def entries(text):
    return [f"{title} <{page}>" for title, page in ROW.findall(text)]


def add_toctrees(app, page, source):
    if page == "docs/index":
        for section in source[0].split("\n## ")[1:]:
            source[0] += toctree(f":caption: {section.splitlines()[0]}", *entries(section))
    elif page == "docs/reference/api":
        source[0] += toctree(*(f"../api/{name}" for name in API_PAGES.split()))


def setup(app):
    app.connect("source-read", add_toctrees)
