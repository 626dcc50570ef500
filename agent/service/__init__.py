"""What a caller can do, independent of the transport.

Each action is a typed request, a typed result and one function. Callers run it through
`agent.service.dispatch`, which authorizes it, chooses its shards and applies the checks that
actions share. Failures are raised as `agent.errors`. Authentication, decoding and encoding are left
to the caller.
"""
