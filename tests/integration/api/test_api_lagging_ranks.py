"""Rows stay consistent while Redis lags behind the database."""

import asyncio

from tests.integration.fixtures.api_rig import page, running_api


async def test_a_row_never_shows_the_details_of_a_newer_score(tmp_path):
    async with running_api(tmp_path, stopped=["projector"]) as api:

        async def write(member, score, car):
            body = {"member": member, "score": score, "data": {"car": car}}
            assert (await api.post("/v1/boards/laps/entries", body)).status == 200

        def rows(body):
            return [(row["member"], row["score"], row.get("data")) for row in body["entries"]]

        projector = asyncio.create_task(api.services.projector.run())
        await api.define("laps", rule="best")
        await write("ann", 10, "red")
        await write("bob", 20, "blue")
        assert rows(await page(api, "laps")) == [
            ("bob", 20, {"car": "blue"}),
            ("ann", 10, {"car": "red"}),
        ]

        projector.cancel()
        await asyncio.wait([projector])
        await write("ann", 30, "green")
        lagging = await api.get("/v1/boards/laps/entries?limit=5")
        assert rows(lagging.body) == [("bob", 20, {"car": "blue"}), ("ann", 10, None)]
