"""The FastAPI application. ``WEB_STORE`` selects its store, and ``WEB_DATABASE`` the database."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, get_type_hints

import paxos
from benchmarks.peers.figures import ASYNCPG, BOOKMARKS, SQLALCHEMY
from benchmarks.web.shop import PAGE_ROWS, Get, Item, Like, Page, machine
from paxos import typed

POOL_SIZE = 16
"""A database connection for each of the users that a process serves at once, on average."""

MAX_AGE_S = 1.0
"""With bookmarks, how old another user's latest write may be before a read must include it."""


class Store(NamedTuple):
    """What the routes call."""

    get: Callable[[int], Awaitable[Item]]
    page: Callable[[int, int], Awaitable[list[Item]]]
    like: Callable[[int, int], Awaitable[Item]]


@asynccontextmanager
async def _open_replica() -> AsyncIterator[Store]:
    async with paxos.open_node(machines={"shop": machine}) as node:
        shop = typed.Client(node.client, "shop")
        max_age = MAX_AGE_S if os.environ["WEB_STORE"] == BOOKMARKS else None
        yield Store(
            lambda key: shop.read(Get(key), max_age=max_age),
            lambda owner, limit: shop.read(Page(owner, limit), max_age=max_age),
            lambda key, by: shop.submit(Like(key, by)),
        )


@asynccontextmanager
async def _open_asyncpg() -> AsyncIterator[Store]:
    import asyncpg

    async def keep(_connection: object) -> None:
        """Skip the pool's default reset, which costs a second round trip."""

    async def get(key: int) -> Item:
        return Item(*await pool.fetchrow("select * from items where id = $1", key))

    async def page(owner: int, limit: int) -> list[Item]:
        query = "select * from items where owner = $1 order by id desc limit $2"
        return [Item(*row) for row in await pool.fetch(query, owner, limit)]

    async def like(key: int, by: int) -> Item:
        query = "update items set likes = likes + $2 where id = $1 returning *"
        return Item(*await pool.fetchrow(query, key, by))

    url = f"postgresql://{os.environ['WEB_DATABASE']}"
    async with asyncpg.create_pool(url, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=keep) as pool:
        yield Store(get, page, like)


@asynccontextmanager
async def _open_sqlalchemy() -> AsyncIterator[Store]:
    from sqlalchemy import Column, Integer, Table, Text, orm, select, update
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    types, registry = {int: Integer, str: Text}, orm.registry()
    columns = [Column(n, types[t], primary_key=n == "id") for n, t in get_type_hints(Item).items()]
    registry.map_imperatively(Item, Table("items", registry.metadata, *columns))
    url = f"postgresql+asyncpg://{os.environ['WEB_DATABASE']}"
    engine = create_async_engine(url, pool_size=POOL_SIZE)
    sessions = async_sessionmaker(engine, expire_on_commit=False)

    async def get(key: int) -> Item:
        async with sessions() as session:
            return await session.get(Item, key)

    async def page(owner: int, limit: int) -> list[Item]:
        query = select(Item).where(Item.owner == owner).order_by(Item.id.desc()).limit(limit)
        async with sessions() as session:
            return list(await session.scalars(query))

    async def like(key: int, by: int) -> Item:
        query = update(Item).where(Item.id == key).values(likes=Item.likes + by).returning(Item)
        async with sessions.begin() as session:
            return await session.scalar(query)

    yield Store(get, page, like)
    await engine.dispose()


def create_app() -> Any:
    """Return the application. Uvicorn calls this."""
    from fastapi import Body, FastAPI

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        peers = {SQLALCHEMY: _open_sqlalchemy, ASYNCPG: _open_asyncpg}
        async with peers.get(os.environ["WEB_STORE"], _open_replica)() as app.state.store:
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/items/{key}")
    async def get_item(key: int) -> Item:
        return await app.state.store.get(key)

    @app.get("/owners/{owner}")
    async def get_page(owner: int, limit: int = PAGE_ROWS) -> list[Item]:
        return await app.state.store.page(owner, limit)

    @app.post("/items/{key}")
    async def like_item(key: int, by: int = Body(embed=True)) -> Item:
        return await app.state.store.like(key, by)

    if os.environ["WEB_STORE"] == BOOKMARKS:
        from paxos.web import Bookmarks  # an earlier release lacks it

        return Bookmarks(app)
    return app
