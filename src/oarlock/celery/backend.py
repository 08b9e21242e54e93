"""`Backend`: Celery's result backend, which `result_backend = "oarlock://"` selects."""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any
from weakref import WeakValueDictionary

from celery import states
from celery.backends.base import BaseKeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.exceptions import BackendStoreError, ChordError
from celery.exceptions import TimeoutError as ResultTimeout
from celery.result import GroupResult, ResultSet, allow_join_result
from kombu.exceptions import EncodeError
from kombu.utils.compat import detect_environment

from oarlock.celery.chords import Chords, Part
from oarlock.celery.clusters import (
    SCHEME,
    cluster_in,
    file_in,
    is_full,
    prefix_in,
    text_of,
    timeout_in,
    without_credentials,
)
from oarlock.celery.envelopes import BYTES_MAX, size_of
from oarlock.celery.settings import check_backend, warn_once
from oarlock.celery.shortening import replacements, short_exception
from oarlock.celery.waiting import changes, has_listener, read_many
from oarlock.errors import Busy, ConditionFailed, OutcomeUnknown, RequestError, RequestTimeout, UsageError
from oarlock.sync import Cluster, NamedDict, Transaction
from oarlock.sync.budgets import RECORD_BYTES_MAX, Overflow, ensure_budget

_log = logging.getLogger("oarlock.celery")

BUDGET_BYTES = 256 << 20
_WAY_OUT = "store the data elsewhere, and return its key"
_CALLBACK_SECONDS = 1.0
"""How soon the greenlet that serves `AsyncResult.then` also waits for a new result."""

Meta = dict[str, Any]
"""Celery's record of a task's state."""


class Backend(BaseKeyValueStoreBackend):  # type: ignore[misc]
    """Stores results in a named dictionary, and waits for them with a watch.

    It reads `global_keyprefix` and `timeout` from `result_backend_transport_options`.
    """

    key_t = staticmethod(text_of)
    task_keyprefix = "task/"
    group_keyprefix = "group/"
    supports_autoexpire = supports_native_join = True
    supports_result_compression = supports_failure_expires = True
    is_async = True

    def __init__(self, app: Any, url: str | None = None, **kwargs: Any) -> None:
        super().__init__(app, url=url or SCHEME, **kwargs)
        self._options = app.conf.get("result_backend_transport_options") or {}
        self._failure_expires = self.prepare_expires(app.conf.get("result_failure_expires"))
        self._promised: WeakValueDictionary[int, Any] = WeakValueDictionary()
        self._kept: dict[int, Any] = {}
        """Under gevent, the results that may have callbacks, and those of them that must not be collected."""
        self._greenlet: Any = None

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else without_credentials(self.url)

    def prepare_expires(self, value: Any, type: Any = None) -> Any:
        """Also accept a string, as from an environment variable. An empty one means no expiry."""
        return super().prepare_expires(value, lambda seconds: (type or float)(seconds or 0))

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, RequestTimeout | OutcomeUnknown | Busy)

    def _add_global_keyprefix(self) -> None:
        """Do nothing, because the prefix is part of the dictionary's name."""

    @cached_property
    def _cluster(self) -> Cluster:
        check_backend(self.app.conf)
        return cluster_in(file_in(self.url))

    @cached_property
    def _results(self) -> NamedDict[Any]:
        return self._cluster.dict(f"{prefix_in(self._options)}-results")

    @property
    def _stored(self) -> NamedDict[Any]:
        return self._results.within(timeout_in(self._options))

    @cached_property
    def _overflow(self) -> Overflow[Any]:
        records = self._cluster.dict(f"{self._results.name}-overflow")
        return Overflow(self._cluster, records, timeout_in(self._options))

    @property
    def _chords(self) -> Chords:
        expires = getattr(self, "chord_expires", self.expires) or None  # Celery 5.6 lacks the former.
        return Chords(self._cluster, prefix_in(self._options), expires, timeout_in(self._options))

    # ---- Storing

    def get(self, key: str | bytes) -> Any:
        return self._stored.get(text_of(key))

    def mget(self, keys: Iterable[str | bytes]) -> list[Any]:
        """Return the value of each key, or None, in a list, as Redis does."""
        names = list(map(text_of, keys))
        found = read_many(self._stored, names)
        for key, ended in read_many(self._overflow.records, names).items():
            if key not in found or self.decode(found[key])["status"] not in states.READY_STATES:
                found[key] = ended
        return list(map(found.get, names))

    def _get_task_meta_for(self, task_id: str) -> Any:
        meta = super()._get_task_meta_for(task_id)
        if meta["status"] in states.READY_STATES:
            return meta
        ended = self._overflow.records.get(self.get_key_for_task(task_id))
        return meta if ended is None else self.decode_result(ended)

    def task_result_exists(self, task_id: str) -> bool:
        return self.mget([self.get_key_for_task(task_id)]) != [None]

    def set(self, key: str | bytes, value: str | bytes) -> None:
        with self._storing(value):
            self._stored.set(text_of(key), value, self.expires or None)

    def delete(self, key: str | bytes) -> None:
        self._stored.pop(name := text_of(key))
        if self._overflow.records.get(name) is not None:
            self._overflow.records.pop(name)

    def expire(self, key: str | bytes, value: float | None) -> None:
        self._stored.expire(text_of(key), self.prepare_expires(value or 0) or None)

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_: Any
    ) -> Any:
        """Store a state unless the task has succeeded, which a second run or a late timeout must not undo."""
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta = {**meta, "task_id": text_of(task_id)}
        key, value = self.get_key_for_task(task_id), self._encode_to_fit(meta)
        ttl = (self._failure_expires if state == states.FAILURE else self.expires) or None
        try:
            with self._storing(value):
                if not self._stored.add(key, value, ttl):
                    self._overwrite(key, value, ttl, state)
        except BackendStoreError as error:
            # Raising would keep Celery from running or retrying the task, or from continuing its chord.
            _log.error("the state %s of the task %s is not stored: %s", state, task_id, error)
            if state in states.READY_STATES:
                self._note_end(key, meta, value, ttl)
        return result

    def _note_end(self, key: str, meta: Meta, value: str | bytes, ttl: float | None) -> None:
        """Store a short record of a task whose result has no room, so that nobody waits for it in vain."""
        state, records = meta["status"], self._overflow.records
        if size_of(value) > RECORD_BYTES_MAX:
            error = BackendStoreError(f"the task has ended in the state {state}, but {self._no_room}")
            # A success without its value would look as if the task had returned None.
            status = states.FAILURE if state == states.SUCCESS else state
            outcome = {"status": status, "result": self.prepare_exception(error), "traceback": None}
            kept = {name: meta.get(name) for name in ("task_id", "date_done")}
            value = self.encode({**outcome, **kept, "children": []})

        def write(tx: Transaction) -> None:
            (tx.on(records).set if state == states.SUCCESS else tx.on(records).add)(key, value, ttl)

        try:
            self._overflow.store(write)
        except RequestError as error:
            if not is_full(error):
                raise
            _log.error("nobody learns that the task %s has ended: %s", meta["task_id"], error)

    @property
    def _no_room(self) -> str:
        name = self._results.name
        return f"there is no room for the result: lower result_expires, or raise the budget of {name!r}"

    def _encode_to_fit(self, meta: Meta) -> str | bytes:
        """Encode a record. If it is too large, shorten its largest fields, except for a return value."""
        value: str | bytes = self.encode(meta)
        if size_of(value) <= BYTES_MAX:
            return value
        shorter = dict(replacements(meta))
        names = sorted(shorter, key=lambda name: size_of(self.encode(meta[name])), reverse=True)
        for count, name in enumerate(names, 1):
            meta |= {name: shorter[name], "shortened": names[:count]}
            if size_of(value := self.encode(meta)) <= BYTES_MAX:
                _warn_if_shortened(meta)
                break
        return value

    def meta_from_decoded(self, meta: Meta) -> Any:
        _warn_if_shortened(meta)  # A reader could not tell otherwise that children are missing.
        return super().meta_from_decoded(meta)

    def _overwrite(self, key: str, value: str | bytes, ttl: float | None, state: str) -> None:
        stored = self._stored
        while (before := stored.get(key)) is None or self.decode(before)["status"] != states.SUCCESS:
            if size_of(before or "") + size_of(value) > BYTES_MAX:
                # One command cannot hold both values. A success may replace anything that has arrived since
                # the read. Another state must not, so the old one is deleted first, if it is still there.
                if state == states.SUCCESS:
                    stored.set(key, value, ttl)
                    return
                stored.replace(key, before, None)
                continue
            with suppress(ConditionFailed):
                with self._cluster.transaction(timeout=timeout_in(self._options)) as tx:
                    tx.on(stored).require(key, before)
                    tx.on(stored).set(key, value, ttl)
                return

    @contextmanager
    def _storing(self, value: str | bytes) -> Iterator[None]:
        if (size := size_of(value)) > BYTES_MAX:
            # For this error, Celery marks the task as failed, and those who wait for it learn why.
            raise EncodeError(f"the result has {_excess(size)}")
        try:
            ensure_budget(self._cluster, self._results, BUDGET_BYTES, timeout_in(self._options))
            yield
        except RequestError as error:
            if not is_full(error):
                raise
            raise BackendStoreError(f"{self._no_room}: {error}") from error

    # ---- Waiting

    def wait_for_pending(
        self, result: Any, callback: Any = None, propagate: bool = True, **options: Any
    ) -> Any:
        for _, meta in self._finished([result.id], **options):
            result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        waiting: dict[str, list[Any]] = {}
        for each in result.results:
            if isinstance(each, ResultSet):
                yield each.id, each.results
            elif each._cache:
                yield each.id, each._cache
            else:
                waiting.setdefault(each.id, []).append(each)
        for task_id, meta in self._finished(list(waiting), **options):
            for each in waiting[task_id]:
                each._maybe_set_cache(meta)
            yield task_id, meta

    def _finished(
        self,
        task_ids: list[str],
        timeout: float | None = None,
        interval: float | None = None,
        on_interval: Callable[[], object] | None = None,
        on_message: Callable[[Meta], object] | None = None,
        **_: Any,
    ) -> Iterator[tuple[str, Meta]]:
        """Yield each task's final state as it arrives. Raises Celery's `TimeoutError`."""
        self._ensure_not_eager()
        pending = {self.get_key_for_task(each): each for each in task_ids}
        interval = (interval or 1.0) if has_listener(on_interval) else None
        for news in changes(self._results, self._overflow.records, pending, timeout, interval):
            for key, value in news:
                if key not in pending:  # It is in both dictionaries.
                    continue
                meta = self.decode_result(value)
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in states.READY_STATES:
                    yield pending.pop(key), meta
            # After the last result, this raises the error of a parent, such as a part of a chord.
            if on_interval is not None:
                on_interval()
        if pending:
            raise ResultTimeout("The operation timed out.")

    def add_pending_result(self, result: Any, weak: bool = False) -> Any:
        """Under gevent, call a result's callbacks when it arrives. Elsewhere, `get` or `ready` does that."""
        if detect_environment() == "gevent":
            import gevent

            self._promised[id(result)] = result
            if not weak:
                self._kept[id(result)] = result
            if not self._greenlet:  # A greenlet is false once it has ended.
                self._greenlet = gevent.spawn(self._keep_promises)
        return result

    def remove_pending_result(self, result: Any) -> Any:
        self._promised.pop(id(result), None)
        self._kept.pop(id(result), None)
        return result

    def _keep_promises(self) -> None:
        while task_ids := [each.id for each in list(self._promised.values())]:
            with suppress(ResultTimeout):
                for task_id, meta in self._finished(task_ids, _CALLBACK_SECONDS):
                    for each in [each for each in list(self._promised.values()) if each.id == task_id]:
                        self.remove_pending_result(each)
                        each._maybe_set_cache(dict(meta))

    # ---- Chords

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        """Save a header that has groups in it, because its results have to be nested in the same way."""
        group_id, results = header_result_args
        if type(results) in (list, tuple) and any(isinstance(each, GroupResult) for each in results):
            self.app.GroupResult(group_id, results).save(backend=self)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        try:
            self._chords.set_size(text_of(group_id), chord_size)
        except RequestError as error:
            if not is_full(error):
                raise
            raise BackendStoreError(
                f"there is no room for a chord, whose first tasks may run: {error}"
            ) from error

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        self._chords.expect_one_more(text_of(chord_id))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not (request.group and request.id):
            return
        chords, body = self._chords, maybe_signature(request.chord, app=self.app)
        outcome = self._outcome(request.id, state, self.encode_result(result, state))
        try:
            is_complete = chords.record(request.group, request.id, Part(request.group_index, outcome))
        except RequestError as error:
            if not is_full(error):
                raise
            if chords.abandon(request.group):
                self._fail(body, ChordError(f"there is no room for the result of {request.id}: {error}"))
            return
        if is_complete:
            with chords.finishing(request.group) as parts:
                if parts is not None:
                    self._finish(request.group, parts, body)

    def _outcome(self, task_id: str, state: str, result: Any) -> str | bytes:
        """Encode what a chord keeps of a part. A return value that is too large makes it a failed part."""
        outcome: str | bytes = self.encode([task_id, state, result])
        if (size := size_of(outcome)) > BYTES_MAX:
            if state not in states.EXCEPTION_STATES:
                state = states.FAILURE
                result = self.encode_result(EncodeError(f"the result has {_excess(size)}"), state)
            outcome = self.encode([task_id, state, short_exception(result)])
        return outcome

    def _finish(self, group_id: str, parts: list[Part], body: Any) -> None:
        try:
            results = self._join(group_id, parts)
        except ChordError as error:
            return self._fail(body, error)
        except Exception as error:
            return self._fail(body, ChordError(f"Join error: {error!r}"))
        try:
            body.delay(results)
        except Exception as error:
            message = f"Callback error: {error!r}"
            size = sum(size_of(each.outcome) for each in parts)
            if isinstance(error, UsageError) and 2 * size > BYTES_MAX:  # A route may double a task.
                message += f". The results of a chord's parts have to fit into one task together: {_WAY_OUT}"
            self._fail(body, ChordError(message))

    def _join(self, group_id: str, parts: list[Part]) -> Any:
        """Return the results of a chord's header. Raises the error of the first part that has failed."""
        if (header := self.restore_group(group_id, cache=False)) is not None:
            return self._join_nested(header)
        results = []
        for each in parts:
            task_id, state, result = self.decode(each.outcome)
            if state in states.EXCEPTION_STATES:
                result = self.exception_to_python(result)
            if state in states.PROPAGATE_STATES:
                cause = result if isinstance(result, BaseException) else None
                raise ChordError(f"Dependency {task_id} raised {result!r}") from cause
            results.append(result)
        return results

    def _join_nested(self, header: Any) -> Any:
        timeout, tasks = self.app.conf.result_chord_join_timeout, list(_tasks_in(header))
        # Unlike a join, this read waits for the end of an outage, which must not fail the chord.
        values = self.mget(self.get_key_for_task(each.id) for each in tasks)
        for value, each in zip(values, tasks, strict=True):
            if value is not None:
                each._maybe_set_cache(self.decode_result(value))
        with allow_join_result():
            try:
                # Celery waits for an inner group without a timeout, so its results must be cached first.
                ResultSet(tasks, app=self.app).join_native(timeout=timeout, propagate=True)
            except ResultTimeout as error:
                raise ChordError(
                    "a result of its header is not stored: is there room for results?"
                ) from error
            return header.join_native(timeout=timeout, propagate=True)

    def _fail(self, body: Any, error: Exception) -> None:
        _log.error("a chord has failed: %r", error)
        try:
            raise error
        except ChordError:  # Celery takes the traceback from the exception that is being handled.
            self.chord_error_from_stack(body, error)


def _tasks_in(results: Any) -> Iterator[Any]:
    for each in results.results:
        yield from _tasks_in(each) if isinstance(each, ResultSet) else [each]


def _warn_if_shortened(meta: Meta) -> None:
    if names := meta.get("shortened"):
        message = "the state of the task %s is too large, so these fields are shortened or left out: %s"
        warn_once(message, meta["task_id"], ", ".join(names))


def _excess(size: int) -> str:
    return f"{size:,} bytes, but the limit is {BYTES_MAX:,}: {_WAY_OUT}"
