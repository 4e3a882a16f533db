"""Ends event loops before calls have done their work. A key stays free if the work has not begun, and the process can end."""

import asyncio
import contextvars
import faulthandler
import sys
import threading
import time

from onced import NothingDone, Onced, OutcomeUnknown

faulthandler.dump_traceback_later(45, exit=True)
onced = Onced(sys.argv[1:])


async def never(claim):
    raise AssertionError("the work began")


async def give_up():
    try:
        await asyncio.wait_for(onced.once_async("cancelled", never), 0.2)
    except asyncio.TimeoutError:
        pass


def work(claim):
    contextvars.Context().run(asyncio.run, give_up())  # as an unrelated call, which waits for this work
    raise NothingDone


class EndingLoop(asyncio.SelectorEventLoop):
    """Ends just as another thread hands something to it."""

    def call_soon_threadsafe(self, callback, *args, context=None):
        super().call_soon_threadsafe(self.stop)
        while self.is_running():
            time.sleep(0.01)
        return super().call_soon_threadsafe(callback, *args, context=context)


async def stop(claim):
    asyncio.get_running_loop().stop()
    await asyncio.Event().wait()


try:
    onced.once("cancelled", work)
except NothingDone:
    pass
loops = [EndingLoop(), asyncio.new_event_loop()]
for loop, key, begun in zip(loops, ["handed-over", "begun"], [never, stop]):
    loop.create_task(onced.once_async(key, begun))
    loop.run_forever()
for thread in threading.enumerate():
    if thread is not threading.main_thread() and not thread.daemon:
        thread.join()  # until the calls have ended
for key in "cancelled", "handed-over", "begun":
    try:
        print(onced.once(key, lambda claim: "free"))
    except OutcomeUnknown:
        print("unknown")
