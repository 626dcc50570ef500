"""Serves the actions of agent/service over HTTP: routes, decoding, ETags and streams.

A route binds the path, query and body to an action's request; some add an adapter for headers or
streams. Handlers run on the event loop, check the token before they read the body, and turn every
exception into a problem document. The choice of shards and access to the store are left to the
service. Top-N pages are cached for a second, or longer under overload, and requests that find one
expired share a single refill.

Start with routes.py, the table of all routes, then read server.py.
"""
