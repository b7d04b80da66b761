import asyncio

from app import app

from jepsen_like.harness import app_test


async def buy(web, email):
    url, headers = f"/orders?email={email}&sku=lamp", {"Idempotency-Key": email}
    while (response := await web.post(url, headers=headers)).status_code >= 500:
        await asyncio.sleep(0.5)
    return response


@app_test
async def test_each_lamp_is_sold_once(world):
    web = await world.serve(app)  # a client of a load balancer in front of three processes
    await web.post("/stock/lamp?count=2")
    async with world.faults():
        responses = await asyncio.gather(*(buy(web, name) for name in ("ann", "bob", "eve")))
        await asyncio.sleep(0.5)  # the faults should strike the workers too
    sold = {each.json()["id"] for each in responses if each.status_code == 200}
    assert len(sold) == 2

    # A killed worker's task runs again only when its lease has expired.
    while not all(each["receipts"] for each in (await web.get("/orders")).json()):
        await asyncio.sleep(1)
    orders = (await web.get("/orders")).json()
    assert {each["id"]: each["receipts"] for each in orders} == dict.fromkeys(sold, 1)
