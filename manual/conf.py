"""Sphinx's settings. The source folder is the root of the repository.

Sphinx's MyST parser follows CommonMark, as GitHub does, so the pages render alike in both. MkDocs
uses Python-Markdown, which nests lists differently.
"""

project = "Tallyring"
extensions = ["myst_parser", "manual.navigation", "manual.links", "manual.search"]

root_doc = "README"
source_suffix = {".md": "markdown"}
include_patterns = [
    "*.md",
    "agent/**.md",
    "bench/**.md",
    "client/**.md",
    "cluster/**.md",
    "docs/**.md",
    "examples/**.md",
    "tests/**.md",
]
exclude_patterns = [".*", "**/.*", "**/build", "**/node_modules"]

# Render what GitHub renders.
myst_heading_anchors = 6
myst_all_links_external = True  # links.py resolves them
myst_enable_extensions = ["strikethrough"]
myst_disable_syntax = ["myst_role", "myst_target", "myst_line_comment", "myst_block_break"]
smartquotes = False
highlight_language = "text"
suppress_warnings = ["misc.highlighting_failure"]  # examples abbreviate JSON and HTTP

html_theme = "furo"
html_title = "Tallyring manual"
templates_path = ["templates"]
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_copy_source = False
html_show_copyright = False
html_use_index = False
