"""The replicated state machine of one shard: decides what a write or a peer's message changes.

It does no I/O and reads no clock, so the agent and the simulator run the same code. Durability is
left to agent/store, transport to agent/gossip, and scoring to agent/boards. Callers may assume:

- A cell's value only grows, so the order and repetition of messages do not matter. The exception is
  a corrupt cell that cannot be recovered, which `RepairCorrupt` reverts or deletes.
- Every change moves its row to the head of the log, so a reader of the log misses none.
- The state includes every write that its version vector covers, so peers can omit those rows.
- An agent that has both increments of a duplicate writes the same compensation as any other.
- Only retention marks and erasures discard cells, which are then never accepted again. Rows of
  unknown kinds are stored and forwarded, and impossible values are quarantined.
- A rejected operation changes nothing.

The caller must do the following; agent/store/committer.py does the first three:

- Apply one batch at a time, with an operation that is `alone` in a batch of its own.
- Store an outcome's rows, vector and cursors atomically, and sync them before it acknowledges a
  write or sends a row. If that fails, it discards the outcome and keeps the previous state.
- Apply `NewIncarnation` before any operation that `writes` while `retired_because` is set, and
  discard an outcome that writes as an incarnation that it also retires.
- Build each message from one snapshot, and pass a response only to the process that requested it.

Start with apply.py, then entries.py and join.py. Terms and rules are in docs/internals/protocol.md.
"""
