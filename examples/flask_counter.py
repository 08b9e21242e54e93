"""A replicated visit counter for Flask, with multiple workers on each of three machines.

Start three servers, each in its own terminal, from this directory::

    MEMBER=a gunicorn -w 4 -b 127.0.0.1:8001 flask_counter:app
    MEMBER=b gunicorn -w 4 -b 127.0.0.1:8002 flask_counter:app
    MEMBER=c gunicorn -w 4 -b 127.0.0.1:8003 flask_counter:app

Then send requests to any of them::

    curl -X POST 127.0.0.1:8001/visits/home     # {"visits":1}
    curl 127.0.0.1:8002/visits/home             # {"visits":1}
"""

import os

from flask import Flask

import oarlock
from oarlock.batteries import Counter
from oarlock.sync import Replica

PEERS = "a=http://127.0.0.1:7001,b=http://127.0.0.1:7002,c=http://127.0.0.1:7003"
name = os.environ["MEMBER"]

app = Flask(__name__)
visits = Replica(
    Counter[str](),
    name=name,
    data_dir=f"data/{name}",
    initial_cluster=os.environ.get("PEERS", PEERS),
    shared=True,  # all workers on a machine share one member
)
visits.start()


@app.post("/visits/<page>")
def count(page: str) -> dict[str, int]:
    return {"visits": visits.submit(Counter.add, page)}


@app.get("/visits/<page>")
def show(page: str) -> dict[str, int]:
    return {"visits": visits.query(Counter.get, page)}


@app.errorhandler(oarlock.RequestError)
def fail(error: oarlock.RequestError) -> tuple[dict[str, object], int]:
    return {"error": str(error), "may_be_counted": error.outcome_unknown}, 503
