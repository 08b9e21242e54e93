"""The blog of `web_app.py`. Every system runs the same functions on the same models of SQLAlchemy."""

from collections import Counter
from typing import Any

from sqlalchemy import Engine, ForeignKey, insert, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload

import oarlock
from oarlock.sqlalchemy import engine

AUTHORS = 100
POSTS = 20_000
POSTS_PER_PAGE = 50
WORDS_PER_POST = 30
VOCABULARY = 997


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Post(Base):
    __tablename__ = "posts"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]
    likes: Mapped[int] = mapped_column(default=0)
    author_id: Mapped[int] = mapped_column(ForeignKey("authors.id"))
    author: Mapped[Author] = relationship()


def text_of(key: int) -> str:
    return " ".join(f"w{key * position % VOCABULARY}" for position in range(WORDS_PER_POST))


def fill(database: Engine) -> None:
    authors = [{"id": key, "name": f"author {key}"} for key in range(AUTHORS)]
    posts = [{"id": key, "text": text_of(key), "author_id": key % AUTHORS} for key in range(POSTS)]
    with database.begin() as connection:
        Base.metadata.create_all(connection)
        connection.execute(insert(Author), authors)
        connection.execute(insert(Post), posts)


def page(database: Engine, first: int) -> list[dict[str, Any]]:
    statement = select(Post).where(Post.id >= first).order_by(Post.id).limit(POSTS_PER_PAGE)
    with Session(database) as session:
        posts = session.scalars(statement.options(selectinload(Post.author)))
        return [{"id": post.id, "text": post.text, "by": post.author.name} for post in posts]


def report(database: Engine) -> dict[str, int]:
    """Return the most common words. It loads every post on purpose, and so mostly runs Python code."""
    with Session(database) as session:
        posts = session.scalars(select(Post)).all()
        return dict(Counter(word for post in posts for word in post.text.split()).most_common(5))


def like(database: Engine, key: int) -> None:
    with Session(database) as session:
        session.get(Post, key, with_for_update=True).likes += 1
        session.commit()


class Blog(oarlock.SqliteMachine):
    @oarlock.command
    def fill(self) -> None:
        fill(engine(self))

    @oarlock.query
    def page(self, first: int) -> list[dict[str, Any]]:
        return page(engine(self), first)

    @oarlock.query
    def report(self) -> dict[str, int]:
        return report(engine(self))

    @oarlock.command
    def like(self, key: int) -> None:
        like(engine(self), key)
