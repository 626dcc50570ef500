"""How calls between shards are addressed. Commands import this without the asynchronous client."""

VERSION = "3."  # prefixes call names; increase it when the types of a call change
PATH = f"/v1/shard/{VERSION}"
SHARD = "Shard"  # the authorization scheme between shards
TIMEOUT_S = 10.0  # for another shard's response; above gossip.replicated_s, which it may wait for
LAG = "lag"  # the call that `tallyring backup` makes
