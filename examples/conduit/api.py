"""The RealWorld HTTP API, with a replica inside. README.md shows how to run three of them."""

import asyncio
import hashlib
import hmac
import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import conduit
from fastapi import Body, Depends, FastAPI, Header, HTTPException, Query, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel

import paxos
from paxos import typed

SECRET = os.environ.get("CONDUIT_SECRET", "").encode()
if not SECRET:
    raise SystemExit("CONDUIT_SECRET signs the tokens: set it to one random value on all replicas")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with paxos.open_node(machines={"conduit": conduit.machine}, exit_on_failure=True) as node:
        app.state.db = typed.Client(node.client, "conduit")
        yield


app = FastAPI(lifespan=lifespan)


# --- authentication ---


async def hash_password(password: str, salt: str | None = None) -> str:
    salt = salt or secrets.token_hex(16)
    # In a thread, because the replica shares this event loop.
    digest = await asyncio.to_thread(
        hashlib.scrypt, password.encode(), salt=salt.encode(), n=2**14, r=8, p=1
    )
    return f"{salt}${digest.hex()}"


def sign(user_id: str) -> str:
    return f"{user_id}.{hmac.digest(SECRET, user_id.encode(), 'sha256').hex()}"


async def optional_user_id(authorization: Annotated[str, Header()] = "") -> int | None:
    token = authorization.removeprefix("Token ")
    user_id = token.partition(".")[0]
    return int(user_id) if hmac.compare_digest(token.encode(), sign(user_id).encode()) else None


ViewerId = Annotated[int | None, Depends(optional_user_id)]


async def required_user_id(user_id: ViewerId) -> int:
    if user_id is None:
        raise HTTPException(401, "the token is missing or invalid")
    return user_id


async def database(request: Request) -> typed.Client:
    return request.app.state.db


UserId = Annotated[int, Depends(required_user_id)]
Database = Annotated[typed.Client, Depends(database)]
Limit = Annotated[int, Query(ge=1, le=100)]
Offset = Annotated[int, Query(ge=0, le=10**9)]
Json = dict[str, Any]


# --- users ---


class Login(BaseModel):
    email: str
    password: str


class NewUser(Login):
    username: str


class UserChanges(BaseModel):
    username: str | None = None
    email: str | None = None
    password: str | None = None
    bio: str | None = None
    image: str | None = None


def account(user: conduit.User) -> Json:
    fields = {"username": user.username, "email": user.email, "bio": user.bio, "image": user.image}
    return {"user": fields | {"token": sign(str(user.id))}}


@app.post("/users", status_code=201)
async def register(db: Database, user: Annotated[NewUser, Body(embed=True)]) -> Json:
    password_hash = await hash_password(user.password)
    return account(await db.submit(conduit.Register(user.username, user.email, password_hash)))


@app.post("/users/login")
async def log_in(db: Database, user: Annotated[Login, Body(embed=True)]) -> Json:
    found = await db.read(conduit.FindUser(user.email))
    expected = found.password_hash if found else ""
    given = await hash_password(user.password, salt=expected.partition("$")[0])
    if found is None or not hmac.compare_digest(given, expected):
        raise HTTPException(401, "the email address or the password is wrong")
    return account(found)


@app.get("/user")
async def get_user(db: Database, user_id: UserId) -> Json:
    return account(await db.read(conduit.GetUser(user_id)))


@app.put("/user")
async def edit_user(
    db: Database, user_id: UserId, user: Annotated[UserChanges, Body(embed=True)]
) -> Json:
    password_hash = await hash_password(user.password) if user.password else None
    edit = conduit.EditUser(user_id, user.username, user.email, password_hash, user.bio, user.image)
    return account(await db.submit(edit))


@app.delete("/user")
async def delete_user(db: Database, user_id: UserId) -> Json:
    return {"articlesDeleted": await db.submit(conduit.DeleteUser(user_id))}


@app.get("/profiles/{username}")
async def get_profile(db: Database, viewer_id: ViewerId, username: str) -> Json:
    return {"profile": await db.read(conduit.GetProfile(viewer_id, username))}


@app.post("/profiles/{username}/follow")
async def follow(db: Database, user_id: UserId, username: str) -> Json:
    return {"profile": await db.submit(conduit.SetFollowing(user_id, username, True))}


@app.delete("/profiles/{username}/follow")
async def unfollow(db: Database, user_id: UserId, username: str) -> Json:
    return {"profile": await db.submit(conduit.SetFollowing(user_id, username, False))}


# --- articles ---


class NewArticle(BaseModel):
    title: str
    description: str
    body: str
    tagList: list[str] = []


class ArticleChanges(BaseModel):
    title: str | None = None
    description: str | None = None
    body: str | None = None


@app.get("/articles")
async def list_articles(
    db: Database,
    viewer_id: ViewerId,
    tag: str | None = None,
    author: str | None = None,
    favorited: str | None = None,
    limit: Limit = 20,
    offset: Offset = 0,
) -> Json:
    page = await db.read(conduit.ListArticles(viewer_id, tag, author, favorited, limit, offset))
    return {"articles": page.items, "articlesCount": page.total}


@app.get("/articles/feed")
async def feed(db: Database, user_id: UserId, limit: Limit = 20, offset: Offset = 0) -> Json:
    page = await db.read(conduit.Feed(user_id, limit, offset))
    return {"articles": page.items, "articlesCount": page.total}


@app.post("/articles", status_code=201)
async def publish(
    db: Database,
    user_id: UserId,
    article: Annotated[NewArticle, Body(embed=True)],
    idempotency_key: Annotated[str | None, Header()] = None,
) -> Json:
    new = conduit.Publish(
        user_id, article.title, article.description, article.body, article.tagList
    )
    return {"article": await db.submit(new, key=(user_id, idempotency_key or None))}


@app.get("/articles/{slug}")
async def get_article(db: Database, viewer_id: ViewerId, slug: str) -> Json:
    return {"article": await db.read(conduit.GetArticle(viewer_id, slug))}


@app.put("/articles/{slug}")
async def edit_article(
    db: Database, user_id: UserId, slug: str, article: Annotated[ArticleChanges, Body(embed=True)]
) -> Json:
    edit = conduit.EditArticle(user_id, slug, article.title, article.description, article.body)
    return {"article": await db.submit(edit)}


@app.delete("/articles/{slug}", status_code=204)
async def delete_article(db: Database, user_id: UserId, slug: str) -> None:
    await db.submit(conduit.DeleteArticle(user_id, slug))


@app.post("/articles/{slug}/favorite")
async def favorite(db: Database, user_id: UserId, slug: str) -> Json:
    return {"article": await db.submit(conduit.SetFavorite(user_id, slug, True))}


@app.delete("/articles/{slug}/favorite")
async def unfavorite(db: Database, user_id: UserId, slug: str) -> Json:
    return {"article": await db.submit(conduit.SetFavorite(user_id, slug, False))}


@app.get("/tags")
async def popular_tags(db: Database) -> Json:
    return {"tags": await db.read(conduit.PopularTags())}


# --- comments ---


class NewComment(BaseModel):
    body: str


@app.get("/articles/{slug}/comments")
async def list_comments(db: Database, viewer_id: ViewerId, slug: str) -> Json:
    return {"comments": await db.read(conduit.ListComments(viewer_id, slug))}


@app.post("/articles/{slug}/comments")
async def add_comment(
    db: Database, user_id: UserId, slug: str, comment: Annotated[NewComment, Body(embed=True)]
) -> Json:
    return {"comment": await db.submit(conduit.AddComment(user_id, slug, comment.body))}


@app.delete("/articles/{slug}/comments/{comment_id}", status_code=204)
async def delete_comment(db: Database, user_id: UserId, slug: str, comment_id: int) -> None:
    await db.submit(conduit.DeleteComment(user_id, slug, comment_id))


@app.exception_handler(paxos.PaxosError)
@app.exception_handler(paxos.RequestInvalid)
@app.exception_handler(TimeoutError)
async def explain(request: Request, error: Exception) -> JSONResponse:
    body, status = paxos.web.error_response(error)
    if isinstance(error, conduit.NotFound):
        status = 404
    elif isinstance(error, conduit.Forbidden):
        status = 403
    elif status == 409:
        status = 422  # RealWorld's status for any other rejection
    return JSONResponse({"errors": {"body": [body["detail"]]}}, status)
