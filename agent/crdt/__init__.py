"""CRDT types: pure values over cells. See README.md in this directory."""
