"""The shop's tasks."""

import time

from django.tasks import task


@task(queue_name="mail")
def send_receipt(order: int) -> str:
    return f"sent the receipt for order {order}"


@task(priority=10)
async def total(prices: list[int]) -> int:
    return sum(prices)


@task
def ask_supplier() -> None:
    time.sleep(3600)  # The supplier never answers, so the worker's time limit ends this task.
