"""Everything about many agents: the command line, local rings, the demo and the test fixture.

This is the top layer. It may import from `agent`; nothing in `agent` imports from here.
"""
