"""A task in a module that nothing imports at the start."""

from shop.tasks import framework


@framework.task(queue_name="mail")
def send(to):
    return f"sent to {to}"
