"""Functions for workers. This module imports little, so that they start quickly."""

import os
import signal
import sys
import time

from agent.workers.channel import channel_to_agent


def fail(error):
    raise error


def crash():
    os._exit(3)


def reverse_twice(reverse, data):
    print("output is not a message")  # noqa: T201
    return reverse(data=data), data[::-1]


def spin(started):
    started(os.getpid())
    while True:
        pass


def freeze():
    os.kill(os.getpid(), signal.SIGSTOP)


def freeze_within_a_message():
    channel_to_agent()._socket.send((100).to_bytes(8) + b"some")
    freeze()


def wait_for(path):
    print("waiting", file=sys.stderr, flush=True)  # noqa: T201
    while not path.exists():
        time.sleep(0.05)
    path.write_text("finished")


def fork(then):
    if not os.fork():
        channel_to_agent()._socket.close()
        signal.pause()
    then()
