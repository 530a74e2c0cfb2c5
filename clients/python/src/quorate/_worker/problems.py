"""Tells the user of the errors that do not end a worker."""

import logging

from .._errors import WorkerError
from .._task import PermanentError, Task, TaskError
from .report import message
from .settings import Settings

_log = logging.getLogger("quorate.worker")


def warn(settings: Settings, machine: str, error: BaseException, task: Task | None = None) -> None:
    """Calls `on_error`, or logs the error. It never raises, which would strand an outcome."""
    if settings.on_error:
        try:
            settings.on_error(error, task)
        except BaseException:
            _log.exception("%s: `on_error` has failed", machine)
    elif task:
        attempt = f"attempt {task.attempt} of {task.max_attempts}"
        subject = f"{machine}/{task.instance}: {task.name}, {attempt}"
        if isinstance(error, TaskError):
            verb = "failed permanently" if isinstance(error, PermanentError) else "failed"
            subject = f"{subject} {verb} with {error.code}"
        trace = None if isinstance(error, TaskError | WorkerError) else error
        _log.warning("%s: %s", subject, message(error), exc_info=trace)
    elif isinstance(error, WorkerError):
        _log.warning("%s", error)
    else:
        _log.warning("%s: a request failed: %s", machine, error)
