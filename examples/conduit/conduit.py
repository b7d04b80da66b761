"""The state machine of Conduit, a blog with users, articles, comments, favorites and a feed."""

import heapq
import re
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice

import paxos
from paxos import typed


class NotFound(paxos.CommandFailed):
    pass


class Forbidden(paxos.CommandFailed):
    pass


class Taken(paxos.CommandFailed):
    pass


# --- the state ---


@dataclass
class User:
    id: int
    username: str
    email: str
    password_hash: str
    bio: str | None = None
    image: str | None = None
    following: set[int] = field(default_factory=set)


@dataclass
class Comment:
    id: int
    author_id: int
    body: str
    created_at: datetime


@dataclass
class Article:
    slug: str
    title: str
    description: str
    body: str
    tags: list[str]
    author_id: int
    created_at: datetime
    updated_at: datetime
    favorited_by: set[int] = field(default_factory=set)
    comments: list[Comment] = field(default_factory=list)


@dataclass
class Conduit(typed.State):
    users: dict[int, User] = field(default_factory=dict)
    articles: dict[str, Article] = field(default_factory=dict)
    last_id: int = 0

    # Indexes are derived from the fields, so no command updates them.
    users_by_name = typed.Index[User]("users", "username")
    users_by_email = typed.Index[User]("users", "email")
    followers = typed.Index[User]("users", "following")  # one entry for each item of the set

    by_date = typed.Index[Article]("articles", "created_at")
    by_tag = typed.Index[Article]("articles", "tags", "created_at")
    by_author = typed.Index[Article]("articles", "author_id", "created_at")
    by_fan = typed.Index[Article]("articles", "favorited_by", "created_at")
    by_commenter = typed.Index[Article]("articles", "comments.author_id")

    def next_id(self) -> int:
        self.last_id += 1
        return self.last_id

    def user(self, user_id: int) -> User:
        if user_id not in self.users:
            raise NotFound("no such user")
        return self.users[user_id]

    def user_named(self, username: str) -> User:
        for user in self.users_by_name.find(username):
            return user
        raise NotFound(f"no user is named {username!r}")

    def article(self, slug: str) -> Article:
        if slug not in self.articles:
            raise NotFound(f"no article has the slug {slug!r}")
        return self.articles[slug]

    def own_article(self, slug: str, user_id: int) -> Article:
        article = self.article(slug)
        if article.author_id != user_id:
            raise Forbidden("only its author can change an article")
        return article

    def check_unique(self, user: User) -> None:
        """Reject the command if its change has given two users one name or address.

        The indexes already include that change, and the rejection rolls it back.
        """
        if self.users_by_name.count(user.username) > 1:
            raise Taken("the username is taken")
        if self.users_by_email.count(user.email) > 1:
            raise Taken("the email address is taken")


# --- what a viewer sees; the field names are those of the HTTP API ---


@dataclass
class Profile:
    username: str
    bio: str | None
    image: str | None
    following: bool


@dataclass
class ArticleView:
    slug: str
    title: str
    description: str
    body: str
    tagList: list[str]
    createdAt: datetime
    updatedAt: datetime
    favorited: bool
    favoritesCount: int
    author: Profile


@dataclass
class CommentView:
    id: int
    body: str
    createdAt: datetime
    updatedAt: datetime
    author: Profile


def view_profile(db: Conduit, user: User, viewer_id: int | None) -> Profile:
    viewer = None if viewer_id is None else db.users.get(viewer_id)
    is_followed = viewer is not None and user.id in viewer.following
    return Profile(user.username, user.bio, user.image, is_followed)


def view_article(db: Conduit, article: Article, viewer_id: int | None) -> ArticleView:
    return ArticleView(
        slug=article.slug,
        title=article.title,
        description=article.description,
        body=article.body,
        tagList=article.tags,
        createdAt=article.created_at,
        updatedAt=article.updated_at,
        favorited=viewer_id in article.favorited_by,
        favoritesCount=len(article.favorited_by),
        author=view_profile(db, db.users[article.author_id], viewer_id),
    )


def view_comment(db: Conduit, comment: Comment, viewer_id: int | None) -> CommentView:
    author = view_profile(db, db.users[comment.author_id], viewer_id)
    return CommentView(comment.id, comment.body, comment.created_at, comment.created_at, author)


# --- commands ---


@dataclass(frozen=True)
class Register(typed.Command[Conduit, User]):
    username: str
    email: str
    password_hash: str  # hashed by the caller, so that the password never reaches the log

    def apply(self, db: Conduit, at: paxos.Stamp) -> User:
        user = User(db.next_id(), self.username, self.email, self.password_hash)
        db.users[user.id] = user
        db.check_unique(user)
        return user


@dataclass(frozen=True)
class EditUser(typed.Command[Conduit, User]):
    user_id: int
    username: str | None = None
    email: str | None = None
    password_hash: str | None = None
    bio: str | None = None
    image: str | None = None

    def apply(self, db: Conduit, at: paxos.Stamp) -> User:
        user = db.user(self.user_id)
        user.username = self.username or user.username
        user.email = self.email or user.email
        user.password_hash = self.password_hash or user.password_hash
        user.bio = user.bio if self.bio is None else self.bio
        user.image = user.image if self.image is None else self.image
        db.check_unique(user)
        return user


@dataclass(frozen=True)
class DeleteUser(typed.Command[Conduit, int]):
    """Delete a user and everything that refers to them. Return the number of their articles."""

    user_id: int

    def apply(self, db: Conduit, at: paxos.Stamp) -> int:
        user = db.user(self.user_id)
        slugs = db.by_author.find_keys(user.id)
        for slug in slugs:
            del db.articles[slug]
        for article in db.by_fan.find(user.id):
            article.favorited_by.remove(user.id)
        for article in db.by_commenter.find(user.id):
            article.comments = [each for each in article.comments if each.author_id != user.id]
        for follower in db.followers.find(user.id):
            follower.following.remove(user.id)
        del db.users[user.id]
        return len(slugs)


@dataclass(frozen=True)
class SetFollowing(typed.Command[Conduit, Profile]):
    user_id: int
    username: str
    is_following: bool

    def apply(self, db: Conduit, at: paxos.Stamp) -> Profile:
        user, author = db.user(self.user_id), db.user_named(self.username)
        if self.is_following:
            user.following.add(author.id)
        else:
            user.following.discard(author.id)
        return view_profile(db, author, user.id)


@dataclass(frozen=True)
class Publish(typed.Command[Conduit, ArticleView]):
    user_id: int
    title: str
    description: str
    body: str
    tags: list[str]

    def apply(self, db: Conduit, at: paxos.Stamp) -> ArticleView:
        author = db.user(self.user_id)
        slug = "-".join([*re.findall(r"\w+", self.title.lower()), str(db.next_id())])
        tags = sorted(set(self.tags))
        db.articles[slug] = Article(
            slug, self.title, self.description, self.body, tags, author.id, at.now, at.now
        )
        return view_article(db, db.articles[slug], author.id)


@dataclass(frozen=True)
class EditArticle(typed.Command[Conduit, ArticleView]):
    user_id: int
    slug: str
    title: str | None = None
    description: str | None = None
    body: str | None = None

    def apply(self, db: Conduit, at: paxos.Stamp) -> ArticleView:
        article = db.own_article(self.slug, self.user_id)
        article.title = self.title or article.title
        article.description = self.description or article.description
        article.body = self.body or article.body
        article.updated_at = at.now
        return view_article(db, article, self.user_id)


@dataclass(frozen=True)
class DeleteArticle(typed.Command[Conduit, None]):
    user_id: int
    slug: str

    def apply(self, db: Conduit, at: paxos.Stamp) -> None:
        del db.articles[db.own_article(self.slug, self.user_id).slug]


@dataclass(frozen=True)
class SetFavorite(typed.Command[Conduit, ArticleView]):
    user_id: int
    slug: str
    is_favorite: bool

    def apply(self, db: Conduit, at: paxos.Stamp) -> ArticleView:
        user, article = db.user(self.user_id), db.article(self.slug)
        if self.is_favorite:
            article.favorited_by.add(user.id)
        else:
            article.favorited_by.discard(user.id)
        return view_article(db, article, user.id)


@dataclass(frozen=True)
class AddComment(typed.Command[Conduit, CommentView]):
    user_id: int
    slug: str
    body: str

    def apply(self, db: Conduit, at: paxos.Stamp) -> CommentView:
        comment = Comment(db.next_id(), db.user(self.user_id).id, self.body, at.now)
        db.article(self.slug).comments.append(comment)
        return view_comment(db, comment, self.user_id)


@dataclass(frozen=True)
class DeleteComment(typed.Command[Conduit, None]):
    user_id: int
    slug: str
    comment_id: int

    def apply(self, db: Conduit, at: paxos.Stamp) -> None:
        comments = db.article(self.slug).comments
        comment = next((each for each in comments if each.id == self.comment_id), None)
        if comment is None:
            raise NotFound(f"the article has no comment {self.comment_id}")
        if comment.author_id != self.user_id:
            raise Forbidden("only its author can delete a comment")
        comments.remove(comment)


# --- queries ---


@dataclass(frozen=True)
class GetUser(typed.Query[Conduit, User]):
    user_id: int

    def answer(self, db: Conduit) -> User:
        return db.user(self.user_id)


@dataclass(frozen=True)
class FindUser(typed.Query[Conduit, User | None]):
    email: str

    def answer(self, db: Conduit) -> User | None:
        return next(iter(db.users_by_email.find(self.email)), None)


@dataclass(frozen=True)
class GetProfile(typed.Query[Conduit, Profile]):
    viewer_id: int | None
    username: str

    def answer(self, db: Conduit) -> Profile:
        return view_profile(db, db.user_named(self.username), self.viewer_id)


@dataclass(frozen=True)
class GetArticle(typed.Query[Conduit, ArticleView]):
    viewer_id: int | None
    slug: str

    def answer(self, db: Conduit) -> ArticleView:
        return view_article(db, db.article(self.slug), self.viewer_id)


@dataclass(frozen=True)
class ListArticles(typed.Query[Conduit, typed.Page[ArticleView]]):
    """The articles that match all the given filters, newest first."""

    viewer_id: int | None = None
    tag: str | None = None
    author: str | None = None
    favorited: str | None = None
    limit: int = 20
    offset: int = 0

    def answer(self, db: Conduit) -> typed.Page[ArticleView]:
        try:
            author = None if self.author is None else db.user_named(self.author).id
            fan = None if self.favorited is None else db.user_named(self.favorited).id
        except NotFound:
            return typed.Page([], 0)
        choices = [(db.by_tag, self.tag), (db.by_author, author), (db.by_fan, fan)]
        filters = [(index, value) for index, value in choices if value is not None]
        if not filters:
            page = db.by_date.page(reverse=True, limit=self.limit, offset=self.offset)
        elif len(filters) == 1:
            index, value = filters[0]
            page = index.page(value, reverse=True, limit=self.limit, offset=self.offset)
        else:  # no index covers a combination, so use the one with the fewest matches
            index, value = min(filters, key=lambda each: each[0].count(each[1]))
            matches = [
                article
                for article in index.find(value, reverse=True)
                if (self.tag is None or self.tag in article.tags)
                and (author is None or author == article.author_id)
                and (fan is None or fan in article.favorited_by)
            ]
            page = typed.Page(matches[self.offset : self.offset + self.limit], len(matches))
        views = [view_article(db, article, self.viewer_id) for article in page.items]
        return typed.Page(views, page.total)


@dataclass(frozen=True)
class Feed(typed.Query[Conduit, typed.Page[ArticleView]]):
    """The articles of the authors that a user follows, newest first."""

    user_id: int
    limit: int = 20
    offset: int = 0

    def answer(self, db: Conduit) -> typed.Page[ArticleView]:
        authors = db.user(self.user_id).following
        # A scan is lazy, so the merge reads only one article per author beyond the page.
        scans = [db.by_author.scan(prefix=(author,), reverse=True) for author in authors]
        newest = heapq.merge(*scans, key=lambda item: item[1].created_at, reverse=True)
        page = islice(newest, self.offset, self.offset + self.limit)
        views = [view_article(db, article, self.user_id) for _, article in page]
        return typed.Page(views, sum(db.by_author.count(author) for author in authors))


@dataclass(frozen=True)
class ListComments(typed.Query[Conduit, list[CommentView]]):
    viewer_id: int | None
    slug: str

    def answer(self, db: Conduit) -> list[CommentView]:
        return [view_comment(db, each, self.viewer_id) for each in db.article(self.slug).comments]


@dataclass(frozen=True)
class PopularTags(typed.Query[Conduit, list[str]]):
    def answer(self, db: Conduit) -> list[str]:
        return [tag for tag, _ in Counter(db.by_tag.counts()).most_common(20)]


COMMANDS = (
    *(Register, EditUser, DeleteUser, SetFollowing),
    *(Publish, EditArticle, DeleteArticle, SetFavorite, AddComment, DeleteComment),
)
QUERIES = (GetUser, FindUser, GetProfile, GetArticle, ListArticles, Feed, ListComments, PopularTags)


def machine() -> typed.Machine[Conduit]:
    return typed.Machine(Conduit, *COMMANDS, *QUERIES)
