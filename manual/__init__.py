"""Builds the repository's Markdown pages as a site, and serves it: `make manual`.

Sphinx renders the pages and Pagefind searches them. Start reading at __main__.py. conf.py
configures Sphinx, and loads the three extensions: navigation.py, links.py and search.py.
"""
