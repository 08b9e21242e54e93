"""An ordinary Celery app. Only its first two settings concern Oarlock."""

from celery import Celery

app = Celery("shop")
app.conf.update(
    broker_url="oarlock://",
    result_backend="oarlock://",
    task_acks_late=True,  # A task whose worker dies runs again.
    beat_schedule={"tide": {"task": "shop.check_tide", "schedule": 1.0}},
)

PRICES = {"oar": 5, "sail": 40}


@app.task
def price(article: str) -> int:
    return PRICES[article]


@app.task
def total(prices: list[int]) -> int:
    return sum(prices)


@app.task(ignore_result=True)
def check_tide() -> None:
    print("the tide is fine")
