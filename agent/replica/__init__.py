"""The replicated state machine of one agent, or of one of its shards.

This package decides what a write or a peer's message changes. It does no I/O and reads no clock,
so the agent and the simulator run the same code. agent/store makes the changes durable,
agent/gossip carries the messages, and agent/boards has the scoring rules.

    apply(state, operations, now_ms, records_max, load) -> (outcome, one result per request)

Start with apply.py, then read entries.py for a local write, exchange.py for what peers send, and
received.py and join.py for how that is merged. Most other modules define further `Operation`s.

State
-----

All replicated data is in *cells*, which map (space, member, slot) to (major, minor, body). Two
values of a cell merge to their maximum. A space is a board's window, a bucket of idempotency
records, or a *system space* such as the bans. A member's *total* is derived from its cells, and is
not replicated.

An agent writes as an *incarnation* (`inc`), and numbers its commits (`seq`). A *row* is a cell with
the *stamp* (inc, seq) of the commit that produced its value. The *log* is the agent's rows in the
order of their last change, numbered by `lsn`. Peers read it in *chunks*; its end is the *head*.

`State` holds what is not loaded per operation:

- The identity: incarnation, log ID, and the current process (`boot`).
- The *version vector* (`vv`), which *covers* a stamp if seq <= vv[inc].
- A *cursor* on each peer's log, and per incarnation a *fence*: its newest known process.
- The decoded boards, ring membership, retention marks, bans and erasures.

Invariants
----------

1. A cell's value only grows, and a merge returns one of its inputs with that input's stamp. So the
   order and repetition of messages do not matter.
2. Only its own incarnation increments a counter slot, and no stamp names two values of a cell. An
   agent that may have lost commits, or finds a copy of itself, retires its incarnation and writes
   as a new one.
3. Every change moves its row to the head of the log, and a chunk is merged only if it starts at or
   before the cursor. So a reader misses no change.
4. The state includes every write that its vector covers, which lets peers omit those rows. So a
   peer's vector is adopted only with the chunk that reaches the head of that peer's log.
5. An idempotency record precedes the counter slots that it changed, and implies their values. So an
   agent that has both increments of a duplicate has both records, and every such agent writes the
   same compensation.
6. Only retention marks and erasures discard cells, which are then never accepted again. Rows of
   unknown kinds are stored and forwarded, and impossible values are quarantined.
7. A rejected operation changes nothing.

The exception is a corrupt cell that cannot be recovered: `RepairCorrupt` reverts or deletes it.

The caller must
---------------

- Apply one batch at a time, with an operation that is `alone` in a batch of its own.
- Store an outcome's rows, vector and cursors atomically, and sync them before it acknowledges a
  write or sends a row. If that fails, it discards the outcome and keeps the previous state.
- Apply `NewIncarnation` before any operation that `writes` while `retired_because` is set, and
  discard an outcome that writes as an incarnation that it also retires.
- Build each message from one snapshot, and pass a response only to the process that requested it.

agent/store/committer.py does the first three. docs/internals/protocol.md lists every rule with the
fault that it prevents.
"""
