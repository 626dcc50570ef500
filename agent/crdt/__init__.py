"""CRDT types: pure values over cells. See README.md beside this file."""
