"""HTTP for the actions of `agent.service`: routes, decoding, ETags, streams and status codes."""
