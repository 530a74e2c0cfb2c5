"""A worker for the queue of `quorate init queue jobs`. Stop it with Ctrl-C."""

from jobs import JOBS, PROCESS_TASK, JobsProcessInput

import quorate

worker = quorate.Client().worker(JOBS)


@worker.task(PROCESS_TASK)
def shout(task: quorate.Task[JobsProcessInput]) -> None:
    print(task.input.payload.upper())


worker.run()
