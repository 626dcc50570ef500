"""A local ring uses the ports that its caller reserved, so a split finds the next ones free."""

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing


async def test_a_reserved_port_goes_to_one_agent(tmp_path):
    first = free_port(count=4)
    settings, ports = {"ring": {"shards": 2}}, {"eu": first, "us": first + 1}
    ring = LocalRing([], folder=tmp_path, settings=settings, ports=ports)
    eu, us = [await ring.add(name, start=False) for name in ports]
    assert eu.port == first
    assert us.port not in range(first, first + 4)
    for port in range(first, first + 4):
        assert free_port(port) != port
