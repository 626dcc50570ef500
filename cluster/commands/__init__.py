"""The commands of `tallyring`, in one package for each section of its help.

`board` and `ring` have a help and a package of their own. `transfer` has the imports and exports of
all sections, and `common` whatever else they share. `cluster/cli.py` lists every command's module.
"""
