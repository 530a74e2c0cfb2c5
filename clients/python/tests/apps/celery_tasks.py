"""A Celery worker that sends itself tasks, each of which creates an instance."""

import os

from celery import Celery, signals

import quorate

app = Celery(broker="memory://")
app.conf.broker_transport_options = {"polling_interval": 0.01}

client = quorate.Client()
# The processes of the pool inherit this call's connection.
client.get_access()


@app.task
def create():
    client.create(os.environ["MACHINE"])


@signals.worker_ready.connect
def send_tasks(**_):
    for _ in range(4):
        create.delay()
