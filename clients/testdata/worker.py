"""Does work through the client as the tests say, by a line of JSON for each step, and reports each step in the same way."""

import asyncio
import contextlib
import dataclasses
import datetime
import json
import queue
import sys
import threading

from onced import NothingDone, Onced

config = json.loads(sys.argv[1])
names = {"caFile": "ca_file", "tokenFile": "token_file", "onLapse": "on_lapse", "sameThen": "same_then", "sameWithin": "same_within", "allowSame": "allow_same"}
names["expiresIn"] = "expires_in"
on_loop = config.pop("asyncio", False)
config = {names.get(name, name): value for name, value in config.items()}
onced = Onced(**config)
misfits = {"time": datetime.datetime.now(), "not a number": {"sum": float("nan")}, "set": [set()]}
awaited = {}
printing = threading.Lock()


def say(**event):
    with printing:
        print(json.dumps(event), flush=True)


def plain(result):
    """Return a result with the names and the JSON types of the other workers."""
    return dataclasses.asdict(result, dict_factory=lambda fields: {name.replace("_at", "At"): as_json(value) for name, value in fields})


def as_json(value):
    return value.isoformat() if isinstance(value, datetime.datetime) else value


def follow(id, options, last=None):
    """Report each resource, until the one with the id `last`, or until the test stops the call."""

    def when_stopped(stop):
        threading.Thread(target=lambda: (awaited[id].get(), stop()), daemon=True).start()

    async def on_the_loop():
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        when_stopped(lambda: loop.call_soon_threadsafe(task.cancel))
        with contextlib.suppress(asyncio.CancelledError):
            async for resource in onced.resources_async(follow=True, **options):
                say(id=id, event="got", value=plain(resource))
                if resource.id == last:
                    break

    if on_loop:
        return asyncio.run(on_the_loop())
    stop = threading.Event()
    when_stopped(stop.set)
    for resource in onced.resources(follow=True, stop=stop, **options):
        say(id=id, event="got", value=plain(resource))
        if resource.id == last:
            break


def ask(id, method, args, options):
    """Make a call on resources. The name of a misfit stands for it."""

    async def read_all():
        return [resource async for resource in onced.resources_async(**options)]

    if method == "follow":
        return follow(id, options, *args)
    if method == "resources":
        return {"resources": [plain(one) for one in (asyncio.run(read_all()) if on_loop else onced.resources(**options))]}
    call = getattr(onced, method.replace("R", "_r") + ("_async" if on_loop else ""))
    result = call(*(misfits.get(str(arg), arg) for arg in args), **options)
    result = asyncio.run(result) if on_loop else result
    return result and plain(result)


def begin(id, key, options=None, then=None):
    if then is not None and "method" not in then:
        awaited[id].put(then)

    finished = threading.Event()  # after the work, a renewal may cross the completion, and be refused

    def report_loss(claim):
        claim.lost.wait()
        if not finished.is_set():
            say(id=id, event="lost")

    def work(claim):
        threading.Thread(target=report_loss, args=(claim,), daemon=True).start()
        say(id=id, event="began", fence=claim.fence, attempt=claim.attempt, sameAs=claim.same_as and claim.same_as["operation"])
        outcome = awaited[id].get()
        finished.set()
        if outcome.get("nothingDone"):
            raise NothingDone("nothing done")
        if outcome.get("fail"):
            raise RuntimeError("it broke")
        return misfits[outcome["misfit"]] if "misfit" in outcome else outcome.get("value")

    def settle(lost):
        answer = answers.pop(0)
        if answer == "overtaken":
            Onced(**config).once(key, work, settle=lambda lost: "settled first")
            return "settled second"
        if answer == "later":
            raise RuntimeError("not known yet")
        if answer == "nothing done":
            raise NothingDone("nothing done")
        return {"settled": lost.attempt} if answer == "done" else None

    def on_loop_too(function):
        async def run(claim):
            return await asyncio.get_running_loop().run_in_executor(None, function, claim)

        return run if on_loop else function

    options = {names.get(name, name): value for name, value in (options or {}).items()}
    client = Onced(**config) if options.pop("anotherClient", False) else onced
    answers = [options.pop("settle", None), "done"]
    if answers[0]:
        options["settle"] = on_loop_too(settle)
    try:
        if then and then.get("method"):
            value = ask(id, then["method"], then["args"], options)
        elif then and then.get("cancel"):
            value = client.cancel(key, **options)
        else:
            value = asyncio.run(client.once_async(key, on_loop_too(work), **options)) if on_loop else client.once(key, work, **options)
        say(id=id, event="returned", value=value)
    except Exception as error:
        known = {name: getattr(error, name, None) for name in ("code", "retryable", "replayed", "key", "operation", "state", "field")}
        known["resourceId"] = getattr(error, "resource_id", None)
        created_at = error.created_at.isoformat() if hasattr(error, "created_at") else None
        cause = error.__cause__ and str(error.__cause__)
        say(id=id, event="threw", name=type(error).__name__, message=str(error), cause=cause, createdAt=created_at, **known)


for line in sys.stdin:
    step = json.loads(line)
    if "key" in step:
        awaited[step["id"]] = queue.SimpleQueue()
        threading.Thread(target=begin, kwargs=step, daemon=True).start()
    else:
        awaited[step["id"]].put(step["then"])
