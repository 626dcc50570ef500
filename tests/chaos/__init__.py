"""Chaos tests: faults on real agents under continuous writes, drawn from a seed.

plan      the faults of a run, with agent, time and duration, drawn from a seed
faults    injects faults into processes, links, disks, clocks and Redis; each is verified
disks     copies of databases, and the cells that only a replaced disk had
ranks     a Redis server for each region that can be flushed, killed and failed over
ledger    every write with its outcome: ok, refused or indefinite
boards    the permanent boards
clients   the writers and the readers
rebuilds  reads of fixed scores while Redis is rebuilt
backups   restores the continuous backups, and compares them with the disks
contests  short seasons and readers of their final standings; `finals_judge` checks them
judge     which values are possible, and which are lost, counted twice or invented
run       one run from start to report
console   shows the progress and prints the report for `make chaos`, whose options are in `__main__`
"""
