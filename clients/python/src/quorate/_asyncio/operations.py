"""The operations that need more than a generated method."""

import builtins
import math
import os
import tempfile
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from pathlib import Path
from time import monotonic
from typing import Any, Literal, cast

from .. import types
from .._errors import BatchError, QuorateError, is_failure
from .._machine import (
    AnyMachine,
    ContextT,
    EventT,
    InputT,
    Machine,
    StateT,
    name_of,
    split_event,
)
from .._results import Proposed, WriteAndWaitOutcome, Written
from .._stream import ItemInputT, ItemT, StreamType, item_list, stream_name
from .._transport.batch import Line
from .._transport.request import (
    JSON_HEADERS,
    Params,
    Request,
    bind,
    decode,
    duration,
    encode,
    id_text,
    key_or_random,
    path,
    present,
    random_id,
)
from .._transport.retry import Call
from .._transport.sharing import Read, Write, add_fields, read_item
from .._transport.waits import Wait
from .._typing import NoInfer
from .._worker.appends import WRITERS
from .base import PAGE_SIZE
from .batch import send_lines, send_reads
from .generated import AsyncGenerated
from .pager import Pager
from .runtime import run_blocking, sleep
from .stream import AsyncStreamReader

#: The delay in seconds before a transaction that completes a task is retried.
_COMPLETION_PAUSE = 0.5
#: A node writes its state to disk before it sends the first byte of a backup.
_BACKUP_WAIT = 600.0
#: The timeout of a follower's long poll, in seconds. It is short: a paused node looks idle.
_FOLLOW_WAIT = 5.0
#: The polling interval for a running bulk job, in seconds.
_JOB_POLL_INTERVAL = 0.2


class AsyncOperations(AsyncGenerated):
    """The methods of a client that map to requests."""

    # Instances

    async def create(
        self,
        machine: str | Machine[Any, Any, InputT, Any],
        id: str | None = None,
        context: NoInfer[InputT] | None = None,
        *,
        key: str | None = None,
        state: str | None = None,
        created_ms: int | None = None,
        entered_ms: int | None = None,
        allow_overdue: bool = False,
        skip_undo: bool = False,
    ) -> types.OutcomeCreated:
        """Creates an instance.

        Args:
            machine: Its machine.
            id: Its id. By default it gets a random one.
            context: Its data.
            key: An idempotency key, if your application may repeat this call.
            state: For imports by an operator: the state in which it starts.
            created_ms: With `state`: when it was created, in Unix milliseconds.
            entered_ms: With `state`: when it entered that state. Its timers count from then.
            allow_overdue: With `state`: whether to import it even if a timer fires immediately.
            skip_undo: With `state`: whether to import it even if it is past a step with `undo`.

        Raises:
            AlreadyExistsError: The id is in use.
            RejectedError: The machine does not exist, or the context is invalid.
        """
        # With a key the server picks the id, because a repeated call must have the same body.
        if id is None and key is None:
            id = random_id()
        body = present(
            id=id,
            context=context,
            state=state,
            created_ms=created_ms,
            entered_ms=entered_ms,
            allow_overdue=allow_overdue or None,
            skip_undo=skip_undo or None,
        )
        write = Write(name_of(machine), None, body, self._headers)
        return cast(types.OutcomeCreated, await self._share(write, key))

    async def propose(
        self,
        machine: str | Machine[StateT, EventT, InputT, Any],
        id: str,
        event: NoInfer[EventT] | None = None,
        data: Mapping[str, Any] | None = None,
        *,
        to: NoInfer[StateT] | None = None,
        revision: int | None = None,
        state: NoInfer[StateT] | None = None,
        etag: str | None = None,
        create: bool = False,
        context: NoInfer[InputT] | None = None,
        key: str | None = None,
        force: str | None = None,
        skip_undo: bool = False,
        explain: bool = False,
    ) -> Proposed:
        """Proposes an event to an instance, and returns once a quorum has it on disk.

        Args:
            machine: The machine of the instance.
            id: The id of the instance.
            event: The name of the event, or a generated `EventWithData`.
            data: The payload of an event that is given by its name.
            to: A target state, instead of an event.
            revision: The revision that the instance must have.
            state: The state that the instance must be in.
            etag: The etag that the instance must have.
            create: Whether to create the instance first if it is missing, atomically.
            context: The context for `create`.
            key: An idempotency key, if your application may repeat this call.
            force: An operator's reason for setting `to` although no transition leads there.
            skip_undo: With `force`: whether to allow skipping the compensation in the undo log.
            explain: Whether to trace the proposal through the cluster.

        Raises:
            ConflictError: The revision, the state or the etag differs.
            RejectedError: The machine does not allow the transition.
        """
        name, payload = split_event(event, data)
        body = present(
            event=name,
            to=to,
            data=payload,
            expect=present(revision=revision, state=state, etag=etag) or None,
            create=create or None,
            context=context,
            force=force,
            skip_undo=skip_undo or None,
        )
        # A line cannot force or explain, and one without an event or a target is a creation.
        if force is not None or skip_undo or explain or (event is None and to is None):
            route = _machine(machine, "instances", id, "proposals")
            result = await self._write("POST", route, body, key, explain=explain or None)
        else:
            write = Write(name_of(machine), id_text(id), body, self._headers)
            result = await self._share(write, key)
        return cast(Proposed, result)

    async def create_and_wait(
        self,
        machine: str | Machine[StateT, Any, InputT, ContextT],
        id: str | None = None,
        context: NoInfer[InputT] | None = None,
        *,
        states: NoInfer[Sequence[StateT]] = (),
        wait: float | None = None,
        ignore_incidents: bool = False,
        key: str | None = None,
        state: str | None = None,
        created_ms: int | None = None,
        entered_ms: int | None = None,
        allow_overdue: bool = False,
        skip_undo: bool = False,
    ) -> WriteAndWaitOutcome[StateT, ContextT, types.OutcomeCreated]:
        """Creates an instance, and waits until it is in one of `states`, or in a final state.

        The arguments are those of `create` and `wait`. The wait begins with the write, so it misses
        no state, and a call with the same `key` attaches to the same instance.

        Returns:
            The outcome of `wait`. Its field `write` has that of `create`, with the `id`.

        Raises:
            QuorateError: As for `create`. If only the wait fails, `applied` is "yes", and `write`
                is the outcome of the write.
        """
        goal = _goal(states, ignore_incidents)
        _check_limit(wait)
        write = await self.create(
            machine,
            id,
            context,
            key=key,
            state=state,
            created_ms=created_ms,
            entered_ms=entered_ms,
            allow_overdue=allow_overdue,
            skip_undo=skip_undo,
        )
        result = await self._wait_after(write, machine, write["id"], goal, wait)
        return cast("WriteAndWaitOutcome[StateT, ContextT, types.OutcomeCreated]", result)

    async def propose_and_wait(
        self,
        machine: str | Machine[StateT, EventT, InputT, ContextT],
        id: str,
        event: NoInfer[EventT] | None = None,
        data: Mapping[str, Any] | None = None,
        *,
        states: NoInfer[Sequence[StateT]] = (),
        wait: float | None = None,
        ignore_incidents: bool = False,
        to: NoInfer[StateT] | None = None,
        revision: int | None = None,
        state: NoInfer[StateT] | None = None,
        etag: str | None = None,
        create: bool = False,
        context: NoInfer[InputT] | None = None,
        key: str | None = None,
        force: str | None = None,
        skip_undo: bool = False,
        explain: bool = False,
    ) -> WriteAndWaitOutcome[StateT, ContextT, Proposed]:
        """Proposes an event, and waits until the instance is in one of `states`, or a final state.

        The arguments are those of `propose` and `wait`. The wait starts when the event is
        processed, which is later if it is deferred, and ignores earlier incidents. It misses no
        state, and a call with the same `key` attaches to the same write.

        Returns:
            The outcome of `wait`. Its field `write` has that of `propose`.

        Raises:
            QuorateError: As for `propose`. If only the wait fails, `applied` is "yes", and `write`
                is the outcome of the write.
        """
        goal = _goal(states, ignore_incidents)
        _check_limit(wait)
        write = await self.propose(
            machine,
            id,
            event,
            data,
            to=to,
            revision=revision,
            state=state,
            etag=etag,
            create=create,
            context=context,
            key=key,
            force=force,
            skip_undo=skip_undo,
            explain=explain,
        )
        result = await self._wait_after(write, machine, id, goal, wait)
        return cast("WriteAndWaitOutcome[StateT, ContextT, Proposed]", result)

    async def _wait_after(
        self, write: Written, machine: AnyMachine, id: str, goal: bytes, limit: float | None
    ) -> Any:
        until = monotonic() + (math.inf if limit is None else limit)

        async def wait(etag: str, field: str) -> Any:
            item = add_fields(goal, field)
            time_left = max(until - monotonic(), 0)
            return await self._sharing.wait(
                Wait(name_of(machine), id, item, etag, time_left, self._timeout)
            )

        start: Mapping[str, Any] = write
        try:
            if write["outcome"] == "deferred":
                result = await wait(write["etag"], f'"deferred":{write["sequence"]}')
                if result["outcome"] != "reached":
                    return {**result, "write": write}
                start = result["processed"]
            result = await wait(start["etag"], f'"incidents_from":{start["index"]}')
            return {**result, "write": write}
        except QuorateError as error:
            raise type(error)({**error.body, "applied": "yes", "write": write}) from None

    async def propose_signed(self, text: bytes, signature: bytes) -> Proposed:
        """Sends a signed proposal: its JSON text, and the Ed25519 signature of these bytes.

        See `Quorate-Signature` in a node's `/openapi.json` for the text. Raises like `propose`.
        """
        fields = decode(text)
        if "machine" not in fields or "id" not in fields:
            raise ValueError("the signed text must be a JSON object with `machine` and `id`")
        route = _machine(fields["machine"], "instances", fields["id"], "proposals")
        headers = {**self._headers, **JSON_HEADERS, "Quorate-Signature": signature.hex()}
        result = await self._json(Request("POST", route, body=text, headers=headers))
        return cast(Proposed, result)

    async def propose_all(
        self, lines: Iterable[types.Mutation], *, check: bool = True
    ) -> builtins.list[types.LineResult]:
        """Sends many creations and proposals, and returns one result for each, in order.

        This is much faster than single calls, but not atomic. The lines of an instance are applied
        in order. They are split into requests of at most 1,000 lines and 256 KiB, and the timeout
        applies to each.

        Args:
            lines: Each is `{"machine", "id", "event"?, "data"?, "context"?, "expect"?, ...}`.
                A line with `stream` and `items` appends. One with none of `event`, `to` and
                `stream` creates an instance.
            check: Whether to raise if a line is rejected or fails. If it is false, look for the
                outcomes "rejected" and "error" yourself.

        Raises:
            BatchError: A line was rejected or failed. The exception has all results.
            QuorateError: No line got a response.
        """
        batch = [Line(_named(line)) for line in lines]
        await send_lines(self._transport, batch, self._headers, self._timeout)
        results = [line.result() for line in batch]
        if check and (failed := [n for n, result in enumerate(results) if is_failure(result)]):
            first = results[failed[0]]
            applied = {r.get("applied", "no") if is_failure(r) else "yes" for r in results}
            raise BatchError(
                {
                    "code": first["code"],
                    "detail": f"{len(failed)} of {len(results)} lines failed; "
                    f"at index {failed[0]}: {first['detail']}",
                    "applied": next(a for a in ("unknown", "yes", "no") if a in applied),
                    "results": results,
                }
            )
        return results

    async def transact(
        self, steps: Iterable[types.Mutation], *, key: str | None = None
    ) -> types.TransactionOutcomeCommitted:
        """Applies all steps or none. A step looks like a line of `propose_all`.

        The step `{"machine", "complete": {"lease", "output"?}}` completes a task. Such a
        transaction waits for as long as a machine is suspended or an instance is busy.
        It first waits for the appends of that attempt.

        Raises:
            LeaseLostError: The lease of a task has ended.
            RejectedError: A step was rejected. `step` says which.
        """
        body = {"steps": [_named(step) for step in steps]}
        for position, step in enumerate(body["steps"]):
            complete = step.get("complete")
            writer = WRITERS.get(complete["lease"]) if complete else None
            if complete and writer and await run_blocking(writer.flush):
                body["steps"][position] = {**step, "complete": {**complete, "append_failed": True}}
        # An error would fail an attempt whose work is done.
        may_wait = any(step.get("complete") for step in body["steps"])
        while True:
            try:
                result = await self._write("POST", path("transactions"), body, key)
                return cast(types.TransactionOutcomeCommitted, result)
            except QuorateError as error:
                is_transient = error.code in ("instance_busy", "machine_suspended")
                if not (may_wait and is_transient and error.applied == "no"):
                    raise
            await sleep(_COMPLETION_PAUSE)

    async def delete(
        self,
        machine: AnyMachine,
        id: str,
        *,
        force: str | None = None,
        skip_undo: bool = False,
        etag: str | None = None,
        purge: bool = False,
        key: str | None = None,
    ) -> types.DeletionDeletedDeleted:
        """Deletes an instance and its history.

        With `purge`, an operator also erases its events and data, even if it was deleted earlier.

        Raises:
            ConflictError: The state is not final and `force` (an operator's reason) is not set, the
                undo log has entries and `skip_undo` is not set, or the instance has changed since
                `etag`.
        """
        route = _machine(machine, "instances", id)
        forced = None if force is None else True
        result = await self._write(
            "DELETE",
            route,
            None,
            key,
            force=forced,
            reason=force,
            skip_undo=skip_undo or None,
            etag=etag,
            purge=purge or None,
        )
        return cast(types.DeletionDeletedDeleted, result)

    async def get(
        self, machine: str | Machine[StateT, Any, Any, ContextT], id: str
    ) -> types.Instance[StateT, ContextT]:
        """Reads an instance. Raises `NotFoundError` if there is none."""
        read = Read(name_of(machine), id, self._consistency)
        result = await self._sharing.send(read, self._timeout)
        return cast("types.Instance[StateT, ContextT]", result)

    async def get_many(
        self, machine: str | Machine[StateT, Any, Any, ContextT], ids: Iterable[str]
    ) -> builtins.list[types.Instance[StateT, ContextT] | None]:
        """Reads instances, and returns them in the order of `ids`, with `None` for a missing one.

        A request reads up to 1,000 of them, and the timeout applies to each request. The result of
        several requests is not a snapshot.

        Raises:
            NotFoundError: The machine does not exist.
        """
        if isinstance(ids, str):
            raise TypeError("ids must be a list, even if there is only one")
        items = [read_item(name_of(machine), id_text(id), {}) for id in ids]
        return await send_reads(self._transport, items, self._consistency, self._timeout)

    def list(
        self,
        machine: str | Machine[StateT, Any, Any, ContextT],
        *,
        prefix: str | None = None,
        state: NoInfer[StateT] | None = None,
        where: str | None = None,
        params: Params | None = None,
        older_than: float | None = None,
        order_by: str | None = None,
        context: bool = False,
        page_size: int = PAGE_SIZE,
    ) -> AsyncIterator[types.InstanceSummary[StateT, ContextT]]:
        """Yields a machine's instances, with automatic pagination. This is not a snapshot.

        Args:
            machine: The machine.
            prefix: Only instances whose id starts with this text.
            state: Only instances in this state or its descendants.
            where: Only instances for which this expression is true, such as `ctx.amount > $least`.
                Pass values in `params`, never in this text.
            params: The bound parameters of `where`, such as `{"least": 100}`. Read a `datetime`,
                which needs a time zone, as `timestamp($x)`, and a `timedelta` as `duration($x)`.
            older_than: Only instances that have been in their state for this many seconds.
            order_by: "id", "created", "entered" or "ctx.FIELD", optionally followed by " desc".
                Any order but "id" and "entered" needs an index. The default is the order of the
                index that serves the filter: by id without a filter, and oldest first for `state`
                or `older_than`.
            context: Whether to include the context of each instance.
            page_size: The maximum number of instances to fetch at a time, from 1 to 1,000.

        Raises:
            QuorateError: With the code "invalid_argument" if no index serves the order, or if a
                parameter is missing, unused or of the wrong type.
        """
        query = _list_query(prefix, state, where, params, older_than, order_by)
        route = _machine(machine, "instances")
        return self._pages(route, "instances", page_size, context=context, **query)

    async def list_page(
        self,
        machine: str | Machine[StateT, Any, Any, ContextT],
        *,
        prefix: str | None = None,
        state: NoInfer[StateT] | None = None,
        where: str | None = None,
        params: Params | None = None,
        older_than: float | None = None,
        order_by: str | None = None,
        context: bool = False,
        page_size: int = PAGE_SIZE,
        cursor: str | None = None,
    ) -> types.ListPage[StateT, ContextT]:
        """Reads one page of `list`. It may be short or empty even though more follow.

        The page has a `cursor` unless it is the last. Pass that with the same filter and order to
        read the next one; any other query refuses it with the code "invalid_argument".
        """
        query = _list_query(prefix, state, where, params, older_than, order_by)
        route = _machine(machine, "instances")
        page = await self._read(route, context=context, limit=page_size, cursor=cursor, **query)
        return cast("types.ListPage[StateT, ContextT]", page)

    async def count(
        self, machine: AnyMachine, *, where: str | None = None, params: Params | None = None
    ) -> types.Count:
        """Counts the instances of a machine by state, or those that match `where`."""
        result = await self._read(
            _machine(machine, "count"), where=where, where_params=bind(params)
        )
        return cast(types.Count, result)

    def history(
        self, machine: AnyMachine, id: str, *, from_revision: int | None = None
    ) -> AsyncIterator[types.HistoryRecord]:
        """Yields the history of an instance, oldest first.

        Raises:
            CompactedError: The machine no longer keeps `from_revision`.
        """
        route = _machine(machine, "instances", id, "history")
        return Pager(
            lambda next: self._read(route, limit=PAGE_SIZE, **{"from": next or from_revision}),
            "records",
            cursor="next",
        )

    def children(
        self, machine: AnyMachine, id: str, *, invocation: int | None = None
    ) -> AsyncIterator[types.InvocationItem]:
        """Yields the children and tasks that an instance has started, with their outcomes.

        With `invocation`, it yields only those of the invocation with this `number`.
        """
        route = _machine(machine, "instances", id, "children")
        return self._pages(route, "items", invocation=invocation)

    async def abandon(
        self, machine: AnyMachine, id: str, *, key: str | None = None
    ) -> types.AbandonmentAbandoned:
        """Detaches a child, which keeps running. Its parent treats it as failed. Needs an operator.

        Raises:
            ConflictError: The instance has no parent.
        """
        result = await self._write("POST", _machine(machine, "instances", id, "abandon"), None, key)
        return cast(types.AbandonmentAbandoned, result)

    def list_histories(
        self,
        machine: str | Machine[StateT, Any, Any, Any],
        *,
        prefix: str | None = None,
        state: NoInfer[StateT] | None = None,
        where: str | None = None,
        params: Params | None = None,
    ) -> AsyncIterator[types.HistoryPage]:
        """Yields the histories of instances, by id. If one has `next`, `history` has the rest."""
        query = _list_query(prefix, state, where, params)
        return self._pages(_machine(machine, "histories"), "histories", **query)

    async def list_events(
        self,
        machine: AnyMachine | None = None,
        *,
        id: str | None = None,
        state: str | None = None,
        incidents: bool = False,
        limit: int = 100,
    ) -> types.RecentEvents:
        """Returns the newest changes, oldest first. Only the end of the feed is searched.

        A watch from the result's `position` continues the list without a gap or a repeat.

        Args:
            machine: Only changes of this machine.
            id: Only changes of this instance.
            state: Only changes that lead into this state or its descendants.
            incidents: Only the events about incidents. It cannot be combined with `state`.
            limit: The maximum number of changes to return, from 1 to 1,000.
        """
        name = None if machine is None else name_of(machine)
        query = present(machine=name, id=id, state=state, incidents=incidents or None, limit=limit)
        return cast(types.RecentEvents, await self._json(Request("GET", path("events"), query)))

    async def wait(
        self,
        machine: str | Machine[StateT, Any, Any, ContextT],
        id: str,
        *,
        states: NoInfer[Sequence[StateT]] = (),
        wait: float | None = None,
        position: str | None = None,
        ignore_incidents: bool = False,
    ) -> types.WaitOutcome[StateT, ContextT]:
        """Waits until an instance is in one of some states, even if it only passes through.

        Args:
            machine: The machine of the instance.
            id: The id of the instance.
            states: The states. By default, any final state without `error`.
            wait: The maximum wait in seconds. By default there is no limit.
            position: A position in the feed, or a UTC time, from which earlier changes count too.
                With the `etag` of a write, that change counts, and all later ones.
            ignore_incidents: Whether to keep waiting although there is an incident.

        Returns:
            The outcome "reached"; "ended" for another final state; "deleted"; "timed_out"; or
            "incident", with the `incidents` of the instance and its descendants. In a final state,
            it has the `output` or the `error` that the state declares.

        Raises:
            NotFoundError: The instance does not exist.
            UnavailableError: No node has served the wait for the client's timeout.
        """
        goal = _goal(states, ignore_incidents)
        waiting = Wait(name_of(machine), id, goal, position, wait, self._timeout)
        return cast("types.WaitOutcome[StateT, ContextT]", await self._sharing.wait(waiting))

    async def bulk(
        self,
        machine: AnyMachine,
        operation: types.Bulk,
        *,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Starts a bulk job that proposes an event to, or deletes, all matching instances.

        The cluster runs the job, so it continues if this call fails or is interrupted.

        Args:
            machine: The machine.
            operation: A filter and an action, such as `{"state": "Dead", "event": "redrive"}`.
                Its `where` and `params` are those of `list`.
            key: An idempotency key. A call with the same key returns the job of the first.
            wait: Whether to wait until the job has ended. The timeout applies to each request.

        Returns:
            The job. Neither a rejected instance nor a cancellation raises an error: check `failed`
            and `status`.
        """
        return await self._run_job(_machine(machine, "bulk"), operation, key, wait)

    async def wait_for_bulk_job(self, id: int) -> types.BulkJob:
        """Returns a bulk job once it has ended. The timeout applies to each request."""
        while (job := await self.get_bulk_job(id))["status"] == "running":
            await sleep(_JOB_POLL_INTERVAL)
        return job

    async def _run_job(
        self, route: str, body: Mapping[str, Any], key: str | None, wait: bool
    ) -> types.BulkJob:
        body = {**body, **present(params=bind(body.get("params")))}
        job: types.BulkJob = await self._write("POST", route, body, key)
        # Only a dry run has a cursor.
        while cursor := job.get("cursor"):
            job = await self._write("POST", route, {**body, "cursor": cursor})
        if job["status"] != "running" or not wait:
            return job
        try:
            return await self.wait_for_bulk_job(job["id"])
        except QuorateError as error:
            hint = f"job {job['id']} continues; `wait_for_bulk_job` waits for it"
            raise type(error)({**error.body, "applied": "yes", "hint": hint}) from None

    # Streams

    async def append(
        self,
        machine: AnyMachine,
        id: str,
        stream: str | StreamType[Any, ItemInputT],
        items: NoInfer[Sequence[ItemInputT]],
        *,
        lease: str | None = None,
        key: str | None = None,
    ) -> types.OutcomeAppended:
        """Appends items to a stream, all or none, without a transition.

        A handler calls `task.append` instead.

        Args:
            machine: The machine of the instance.
            id: The id of the instance.
            stream: The stream.
            items: 1 to 1,000 items, of at most 256 KiB of JSON each, and 512 KiB together.
            lease: For a custom worker: the lease of the attempt that the items belong to.
            key: An idempotency key, if your application may repeat this call.

        Raises:
            NotFoundError: The instance or the stream does not exist.
            LeaseLostError: The attempt has ended, has timed out or was cancelled.
            RejectedError: An item does not match the stream's schema, or the instance is in a final
                state.
        """
        body = present(items=item_list(items), lease=lease)
        write = Write(
            name_of(machine),
            id_text(id),
            body,
            self._headers,
            stream_name(stream),
        )
        return cast(types.OutcomeAppended, await self._share(write, key))

    def read_stream(
        self,
        machine: AnyMachine,
        id: str,
        stream: str | StreamType[ItemT, Any],
        *,
        offset: int | Literal["oldest"] | None = None,
        after: str | None = None,
        follow: bool = False,
        page_size: int = PAGE_SIZE,
    ) -> AsyncStreamReader[ItemT]:
        """Yields the records of a stream, and fails over to another node if necessary.

        A record has either an `item`, or an `attempt` that appended items and how it `ended`.

        Args:
            machine: The machine of the instance.
            id: The id of the instance.
            stream: The stream.
            offset: The first record, or "oldest" for the first that has not expired. Defaults to 0.
            after: Instead of `offset`, the `cursor` of an earlier reader or of a page.
            follow: Whether to wait for further records until the stream ends. The reader's `end`
                then gives the reason.
            page_size: The maximum number of records to fetch at a time, from 1 to 1,000.
        """
        if offset is not None and after is not None:
            raise ValueError("pass either `offset` or `after`")

        async def fetch(cursor: str | None) -> types.StreamPage[ItemT]:
            start = offset if cursor is None else None
            # Fetch a cursor first: the retry of a long poll could reach a new instance with this
            # id.
            wait = _FOLLOW_WAIT if follow and cursor else 0
            return await self.read_stream_page(
                machine, id, stream, offset=start, after=cursor, limit=page_size, wait=wait
            )

        return AsyncStreamReader(fetch, after, follow)

    async def read_stream_page(
        self,
        machine: AnyMachine,
        id: str,
        stream: str | StreamType[ItemT, Any],
        *,
        offset: int | Literal["oldest"] | None = None,
        after: str | None = None,
        limit: int = PAGE_SIZE,
        wait: float = 0,
    ) -> types.StreamPage[ItemT]:
        """Reads up to `limit` records, and waits up to `wait` seconds for one or for the end.

        The other arguments are those of `read_stream`.

        Raises:
            NotFoundError: The stream does not exist, or its instance has been deleted.
            CompactedError: The next record has expired, the cursor is that of an earlier instance
                with this id, or a restore has undone records before it.
        """
        route = _machine(machine, "instances", id, "streams", stream_name(stream))
        query = {
            "from": offset,
            "after": after,
            "limit": limit,
            "wait": duration(wait),
            "consistency": self._consistency,
        }
        page = await self._call("GET", route, query=query, wait=wait)
        return cast("types.StreamPage[ItemT]", page)

    # Tasks. A `worker` makes the first four calls for you.

    async def poll_tasks(
        self,
        machine: AnyMachine,
        worker: str,
        tasks: Sequence[str],
        *,
        max: int = 1,
        wait: float = 0,
        task_key: str | None = None,
        reports: Sequence[types.Report] = (),
        key: str | None = None,
    ) -> types.TaskResponsePolledOk:
        """Reports outcomes, and then leases tasks. It may return early, and without a task.

        Args:
            machine: The machine.
            worker: An id that no other running worker has.
            tasks: The names of the tasks.
            max: The maximum number of tasks to lease, from 1 to 1,000.
            wait: The long-poll timeout in seconds. A poll with reports never waits.
            task_key: Only tasks whose `key` has this value.
            reports: As for `report_tasks`.
            key: An idempotency key, if your application may repeat this call.

        Raises:
            NotFoundError: The machine has no task with one of the names.
        """
        body = present(worker=worker, tasks=tasks, max=max, key=task_key, reports=reports or None)
        headers = {**self._headers, **JSON_HEADERS, "Idempotency-Key": key_or_random(key)}
        route = _machine(machine, "tasks", "poll")
        request = Request("POST", route, {"wait": duration(wait)}, encode(body), headers, wait=wait)
        return cast(types.TaskResponsePolledOk, await self._json(request))

    async def report_tasks(
        self, machine: AnyMachine, reports: Sequence[types.Report], *, key: str | None = None
    ) -> builtins.list[types.ReportResult]:
        """Completes, fails or releases up to 1,000 tasks, and returns a result for each, in order.

        A lease that has ended gives the result "lease_lost". Send an "unprocessed" report again.
        """
        route = _machine(machine, "tasks", "report")
        response = await self._write("POST", route, {"reports": reports}, key)
        return builtins.list(response["results"])

    async def renew_leases(
        self, machine: AnyMachine, leases: Sequence[types.Renewal]
    ) -> builtins.list[types.RenewalResult]:
        """Renews leases, each `{"lease", "progress"?}`, and returns their statuses, in order."""
        response = await self._write(
            "POST", _machine(machine, "tasks", "renew"), {"leases": leases}
        )
        return builtins.list(response["leases"])

    async def wait_for_tasks(
        self,
        worker: str,
        machines: Mapping[str, Sequence[str]],
        *,
        task_key: str | None = None,
        wait: float = 0,
    ) -> types.ReadyMachines:
        """Returns the machines with a task to start, once there is one or after `wait` seconds.

        `machines` has the names of the tasks that the worker handles, for each machine.
        """
        body = encode(present(worker=worker, machines=machines, key=task_key))
        query = {"wait": duration(wait)}
        route = path("tasks", "ready")
        request = Request("POST", route, query, body, JSON_HEADERS, wait=wait, is_read=True)
        return cast(types.ReadyMachines, await self._json(request))

    async def wait_for_cancellations(
        self, machine: AnyMachine, worker: str, *, known: Sequence[str] = (), wait: float = 0
    ) -> builtins.list[str]:
        """Returns a worker's cancelled leases once one is not `known`, or after `wait` seconds."""
        route = _machine(machine, "tasks", "cancellations")
        body = encode({"worker": worker, "known": known})
        query = {"wait": duration(wait)}
        request = Request("POST", route, query, body, JSON_HEADERS, wait=wait, is_read=True)
        response = await self._json(request)
        return builtins.list(response["leases"])

    def list_tasks(
        self,
        machine: AnyMachine,
        *,
        task: str | None = None,
        status: types.TaskStatus | None = None,
        page_size: int = PAGE_SIZE,
    ) -> AsyncIterator[types.Task]:
        """Yields the open tasks of a machine, or those with one name or status."""
        return self._pages(_machine(machine, "tasks"), "tasks", page_size, task=task, status=status)

    async def get_task(self, machine: AnyMachine, id: str) -> types.Task:
        """Reads an open task, with its input. Raises `NotFoundError` if it has ended."""
        return cast(types.Task, await self._read(_machine(machine, "tasks", id)))

    async def update_task_queue(
        self,
        machine: AnyMachine,
        task: str,
        *,
        paused: bool | None = None,
        overrides: types.TaskLimits | None = None,
    ) -> None:
        """Pauses or resumes a task, or replaces the overrides of its limits. `{}` clears them."""
        body = present(paused=paused, overrides=overrides)
        await self._write("PATCH", _machine(machine, "task-queues", task), body)

    # Incidents

    def list_incidents(
        self,
        machine: AnyMachine,
        *,
        instance: str | None = None,
        kind: types.WorkKind | None = None,
        state: str | None = None,
        name: str | None = None,
        code: str | None = None,
        page_size: int = PAGE_SIZE,
    ) -> AsyncIterator[types.Incident]:
        """Yields the incidents of a machine, oldest first. `incident_summary` counts their causes.

        Args:
            machine: The machine.
            instance: Only those of the instance with this id.
            kind: Only those of this kind of work.
            state: Only those whose work belongs to this state or its descendants.
            name: Only those of the invocation, the timer or the event with this name.
            code: Only those whose error has this code.
            page_size: The maximum number of incidents to fetch at a time, from 1 to 1,000.
        """
        query = present(instance=instance, kind=kind, state=state, name=name, code=code)
        return self._pages(_machine(machine, "incidents"), "incidents", page_size, **query)

    async def list_incidents_page(
        self,
        machine: AnyMachine,
        *,
        instance: str | None = None,
        kind: types.WorkKind | None = None,
        state: str | None = None,
        name: str | None = None,
        code: str | None = None,
        page_size: int = PAGE_SIZE,
        cursor: str | None = None,
    ) -> types.IncidentList:
        """Reads one page of `list_incidents`. Pass its `cursor`, if any, to read the next one.

        The first page also has the `causes` of all incidents of the machine.
        """
        query = present(instance=instance, kind=kind, state=state, name=name, code=code)
        route = _machine(machine, "incidents")
        page = await self._read(route, limit=page_size, cursor=cursor, **query)
        return cast(types.IncidentList, page)

    def list_waiting(self, machine: AnyMachine) -> AsyncIterator[types.WaitingWork]:
        """Yields the work that is blocked by a transient `reason`, oldest first."""
        return self._pages(_machine(machine, "waiting"), "waiting")

    async def retry_incidents(
        self,
        machine: AnyMachine,
        ids: Sequence[int] | None = None,
        *,
        filter: types.IncidentFilter | None = None,
        rerun: bool = False,
        input: Mapping[str, Any] | None = None,
        dry_run: bool = False,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Retries the failed work of incidents. A task receives a fresh set of attempts.

        It needs an operator, and starts a job as `bulk` does.

        Args:
            machine: The machine.
            ids: The ids of at most 1,000 incidents.
            filter: Instead of `ids`, the conditions of `list_incidents`, such as
                `{"name": "charge", "code": "timeout"}`. `{}` selects all incidents.
            rerun: Whether to repeat work that has been done: to run a handler again whose output is
                invalid, or to replace a deleted child.
            input: With one id, the input with which its task or child runs again.
            dry_run: Whether to only report what would happen.
            key: As in `bulk`.
            wait: As in `bulk`.

        Returns:
            The job. An incident that cannot be repaired raises no error: check `failed`.
        """
        body = present(action="retry", ids=ids, filter=filter, rerun=rerun, dry_run=dry_run)
        return await self._run_job(_repairs(machine), body | present(input=input), key, wait)

    async def resolve_incidents(
        self,
        machine: AnyMachine,
        ids: Sequence[int] | None = None,
        *,
        filter: types.IncidentFilter | None = None,
        output: Mapping[str, Any] | None = None,
        dry_run: bool = False,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Completes tasks or children with `output`, by default `{}`, without running them.

        The other arguments and the result are those of `retry_incidents`.
        """
        body = present(action="resolve", ids=ids, filter=filter, output=output, dry_run=dry_run)
        return await self._run_job(_repairs(machine), body, key, wait)

    async def discard_incidents(
        self,
        machine: AnyMachine,
        ids: Sequence[int] | None = None,
        *,
        filter: types.IncidentFilter | None = None,
        dry_run: bool = False,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Discards the failed work of incidents, unless an instance would then wait forever.

        The arguments and the result are those of `retry_incidents`.
        """
        body = present(action="discard", ids=ids, filter=filter, dry_run=dry_run)
        return await self._run_job(_repairs(machine), body, key, wait)

    async def retry_all_tasks(
        self,
        machine: AnyMachine,
        *,
        task: str | None = None,
        dry_run: bool = False,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Immediately retries all tasks that are in backoff, or those with the name `task`.

        It needs an operator, and starts a job as `bulk` does.
        """
        body = present(task=task, dry_run=dry_run)
        return await self._run_job(_machine(machine, "tasks", "retry-all"), body, key, wait)

    # Machines

    async def apply(
        self, machine: AnyMachine, definition: str | Mapping[str, Any]
    ) -> types.DefinitionApplied:
        """Adds a version of a machine, from TOML or JSON text or from a mapping.

        Applying the same definition again changes nothing.

        Raises:
            InvalidDefinitionError: The definition has errors.
            ConflictError: The version exists with other content, or is below the latest.
        """
        text = definition.encode() if isinstance(definition, str) else encode(definition)
        kind = "application/json" if text.lstrip().startswith(b"{") else "application/toml"
        headers = {**self._headers, "Content-Type": kind, "Idempotency-Key": random_id()}
        request = Request("PUT", _machine(machine), body=text, headers=headers)
        return cast(types.DefinitionApplied, await self._json(request))

    async def apply_all(
        self,
        definitions: Iterable[str | Mapping[str, Any]],
        *,
        force: bool = False,
        dry_run: bool = False,
        rollback: bool = False,
    ) -> types.Deployment:
        """Applies definitions atomically: all of them, or none.

        Args:
            definitions: Each is TOML or JSON text, or a mapping.
            force: Apply them despite `breaks`. Incompatible work then becomes an incident.
            dry_run: Only return the plan. Its `breaks` are then not raised.
            rollback: Add each superseded definition again, as the next version of its machine.

        Raises:
            QuorateError: As for `apply`, or with the code `refused` if they would break a
                version in use.
        """
        if isinstance(definitions, (str, Mapping)):
            raise TypeError("definitions must be a list, even if there is only one")
        texts = [it if isinstance(it, str) else encode(it).decode() for it in definitions]
        body = {"definitions": texts, "force": force, "dry_run": dry_run, "rollback": rollback}
        return cast(types.Deployment, await self._write("POST", path("deployments"), body))

    def list_machines(self) -> AsyncIterator[types.MachineSummary]:
        """Yields the machines that the caller may read."""
        return self._pages(path("machines"), "machines")

    async def get_machine(
        self, machine: AnyMachine, *, version: int | None = None
    ) -> types.MachineDefinition:
        """Returns a definition in canonical form, by default the latest version."""
        return cast(types.MachineDefinition, await self._read(_machine(machine), version=version))

    async def simulate(
        self, machine: AnyMachine, simulation: types.Simulate, *, version: int | None = None
    ) -> types.Simulated:
        """Runs one instance in the memory of a node. Nothing is stored.

        Rejected steps are listed in `rejections`, not raised.

        Args:
            machine: The machine.
            simulation: Such as `{"steps": [{"event": "pay"}, {"skip": "1m"}]}`.
            version: The version of the definition. By default, the latest.
        """
        query = {"version": version, "consistency": self._consistency}
        request = Request(
            "POST", _machine(machine, "simulate"), query, encode(simulation), JSON_HEADERS
        )
        return cast(types.Simulated, await self._json(request))

    async def delete_machine(
        self, machine: AnyMachine, *, force: bool = False
    ) -> types.DeletionDeletedMachineDeleted:
        """Deletes a machine.

        Raises:
            ConflictError: It has instances. Without `force`, also if another machine refers to it,
                or its messages are still in flight.
        """
        result = await self._write("DELETE", _machine(machine), force=force or None)
        return cast(types.DeletionDeletedMachineDeleted, result)

    async def migrate(
        self,
        machine: AnyMachine,
        *,
        version: int | None = None,
        where: str | None = None,
        params: Params | None = None,
        limit: int | None = None,
        restart: bool = False,
        force: bool = False,
        allow_data_loss: bool = False,
        dry_run: bool = False,
        key: str | None = None,
        wait: bool = True,
    ) -> types.BulkJob:
        """Migrates instances to the latest version.

        It needs the role `definer`, and starts a job as `bulk` does.

        Args:
            machine: The machine.
            version: The version that must be the latest.
            where: An expression that an instance must satisfy in its old version.
            params: The bound parameters of `where`, as in `list`.
            limit: The maximum number of instances to migrate. With it, only unfinished ones are
                selected.
            restart: Whether an invocation that cannot continue may start again, which
                repeats its work.
            force: Whether incompatible work may be cancelled, or become an incident.
            allow_data_loss: Whether values of the context may be dropped or reset.
            dry_run: Whether to only report what would happen.
            key: As in `bulk`.
            wait: As in `bulk`.

        Returns:
            The job. An instance that cannot migrate raises no error, but stays as it is
            and counts as `failed`. Its entry in `rows` has a `refusal`.

        Raises:
            ConflictError: `version` is not the latest.
        """
        route = _machine(machine, "migration")
        body = present(version=version, where=where, params=params, limit=limit, dry_run=dry_run)
        body.update(restart=restart, force=force, allow_data_loss=allow_data_loss)
        return await self._run_job(route, body, key, wait)

    # Access

    async def add_key(self, name: str, public_key: bytes) -> types.PrincipalChanged:
        """Sets the Ed25519 key (32 bytes) with which a principal signs proposals."""
        route = path("principals", name, "key")
        body = {"public_key": public_key.hex()}
        return cast(types.PrincipalChanged, await self._write("PUT", route, body))

    async def open_session(self, id: str | None = None) -> types.SessionOpened:
        """Opens a session, for the `request` of batch lines. The id is 32 hex digits, or random."""
        result = await self._call("POST", path("sessions"), body={"id": id or random_id()})
        return cast(types.SessionOpened, result)

    # The cluster

    async def get_cluster(self) -> types.ClusterStatus:
        """Returns the status of every member, as one node sees it."""
        # The node waits a second for members that do not respond.
        return cast(types.ClusterStatus, await self._json(Request("GET", path("cluster"), wait=1)))

    async def backup(self, file: str | os.PathLike[str]) -> int:
        """Saves a backup with every acknowledged write, and returns its size in bytes.

        The file appears, or is replaced, only once it is complete and on disk. A node has ten
        minutes to begin its response.
        """
        target = Path(file)
        request = Request("GET", path("backup"), wait=_BACKUP_WAIT, response="stream")
        with tempfile.TemporaryDirectory(dir=target.parent, prefix=".backup-") as directory:
            descriptor, partial = tempfile.mkstemp(dir=directory)
            with os.fdopen(descriptor, "wb") as output:
                call = Call(self._timeout + _BACKUP_WAIT)
                attempt = await self._transport.send(request, call)
                try:
                    while chunk := await attempt.read():
                        await run_blocking(output.write, chunk)
                except QuorateError as error:
                    raise call.error(request, error) from error
                finally:
                    attempt.close()
                output.flush()
                await run_blocking(os.fsync, descriptor)
                size = output.tell()
            os.replace(partial, target)
        return size

    # Single nodes. Any endpoint may respond, so give the client only the one that you mean.

    async def livez(self, *, exclude: Sequence[str] = ()) -> types.Health:
        """Runs the liveness checks. Raises `UnavailableError` if no node passes in time."""
        query = {"verbose": True, "exclude": ",".join(exclude) or None}
        return cast(types.Health, await self._json(Request("GET", "/livez", query)))

    async def readyz(self, *, exclude: Sequence[str] = ()) -> types.Health:
        """Runs the readiness checks. Raises `UnavailableError` if no node passes in time."""
        query = {"verbose": True, "exclude": ",".join(exclude) or None}
        return cast(types.Health, await self._json(Request("GET", "/readyz", query)))


def _list_query(
    prefix: str | None,
    state: object,
    where: str | None,
    params: Params | None,
    older_than: float | None = None,
    order_by: str | None = None,
) -> dict[str, Any]:
    query = present(prefix=prefix, state=state, where=where, where_params=bind(params))
    return query | present(older_than=duration(older_than), order_by=order_by)


def _repairs(machine: AnyMachine) -> str:
    return _machine(machine, "incidents", "repair")


def _goal(states: Any, ignore_incidents: bool) -> bytes:
    """Encodes what a wait is for."""
    names = [states] if isinstance(states, str) else list(states)
    return encode(present(states=names or None, ignore_incidents=ignore_incidents or None))


def _check_limit(wait: object) -> None:
    """After the write, this error would hide that it was applied."""
    if not isinstance(wait, int | float | None):
        raise TypeError(f"`wait` must be a number of seconds, not {wait!r}")


def _named(line: Mapping[str, Any]) -> Mapping[str, Any]:
    machine = line.get("machine")
    return {**line, "machine": machine.name} if isinstance(machine, Machine) else line


def _machine(machine: AnyMachine, *segments: str) -> str:
    return path("machines", name_of(machine), *segments)
