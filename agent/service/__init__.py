"""Implements what a caller can do, independent of the transport.

An *action* is a typed request, a typed result and one function. Callers run it on the event loop
through `dispatch`, which takes the same steps for every action:

1. The receiving shard authorizes the token (`scope`, `boards`) and chooses shards (`Placement`).
2. Each chosen shard sheds load (`load`), waits for `after` (`ReadAfter`, `RankRead`), calls the
   function and checks `max_lag_ms` (`FreshRead`). Other shards get the same request and token.
3. The receiving shard merges the results (`Merged`), and adds profiles to the rows on request.

`Refused` means that nothing changed. `Indefinite` means that the change may have been applied,
possibly in only some shards. Authentication, decoding and encoding are left to the caller.

Start with dispatch.py. services.py has the components that actions use; outliers.py is an example.
"""
