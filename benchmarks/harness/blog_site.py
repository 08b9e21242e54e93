"""The blog's Flask application. gunicorn calls one of the two factories, `on_database` or `on_oarlock`."""

import os
from collections.abc import Callable
from random import randrange
from typing import Any

from flask import Flask, Response, jsonify
from sqlalchemy import create_engine

from harness import blog
from oarlock.sync import Replica

REQUEST_SECONDS = 30


def create_app(read: Callable[..., Any], write: Callable[..., Any]) -> Flask:
    """Return the application. `read` and `write` call the function of the blog whose name they get."""
    app = Flask(__name__)

    @app.post("/fill")
    def fill() -> Response:
        return jsonify(write("fill"))

    @app.get("/page")
    def page() -> Response:
        return jsonify(read("page", randrange(blog.POSTS - blog.POSTS_PER_PAGE)))

    @app.get("/report")
    def report() -> Response:
        return jsonify(read("report"))

    @app.post("/like")
    def like() -> Response:
        return jsonify(write("like", randrange(blog.POSTS)))

    return app


def on_database() -> Flask:
    database = create_engine(os.environ["BLOG_DATABASE"])

    def call(function: str, *arguments: Any) -> Any:
        return getattr(blog, function)(database, *arguments)

    return create_app(call, call)


def on_oarlock() -> Flask:
    name = os.environ["BLOG_MEMBER"]
    replica = Replica(
        blog.Blog(),
        name=name,
        data_dir=name,
        initial_cluster=os.environ["BLOG_PEERS"],
        secret=os.environ["BLOG_SECRET"],
        request_timeout=REQUEST_SECONDS,
        build="benchmark",
        shared=True,
    )
    replica.start()
    app = create_app(
        read=lambda method, *arguments: replica.query(getattr(blog.Blog, method), *arguments),
        write=lambda method, *arguments: replica.submit(getattr(blog.Blog, method), *arguments),
    )

    @app.get("/leads")
    def leads() -> Response:
        replica.wait_for_leader()
        return jsonify(replica.is_leader)

    return app
