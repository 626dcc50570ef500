"""A middleware for HTTP clients that must know whether a request was sent."""

from __future__ import annotations

import aiohttp


async def send_once(
    sent: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Stop aiohttp from repeating a PUT or DELETE, which would hide an indefinite attempt."""
    try:
        return await send(sent)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(str(error)) from error
