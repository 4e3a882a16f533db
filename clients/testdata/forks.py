"""Work and settle fork a child, which leaves through `once`. Only the parent's outcome counts. The arguments are the nodes."""

import os
import sys
import warnings
from collections.abc import Callable
from typing import Any

from onced import Claim, NothingDone, Onced, OncedError

warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
parent = os.getpid()


def call(key: str, work: Callable[[Claim], Any], **options: Any) -> Any:
    """Return the result of once, or its error's code. A child ends here, with status 0 if it got what its function gave."""
    try:
        outcome = Onced(sys.argv[1:]).once(key, work, wait="0s", **options)
    except OncedError as error:
        outcome = error.code
    except (SystemExit, NothingDone, ValueError) as error:
        outcome = error.args[0]
    if os.getpid() != parent:
        os._exit(0 if outcome == "of the child" else 1)
    return outcome


def forking(ending: Callable[[str], Any], meanwhile: str) -> Callable[[Claim], Any]:
    """Return a function whose child ends as given. After that, another worker must get the code `meanwhile`."""

    def function(claim: Claim) -> Any:
        child = os.fork()
        if child == 0:
            outcome = ending("of the child")
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome
        assert os.waitpid(child, 0)[1] == 0
        assert call(claim.key, lambda _: "of another worker") == meanwhile
        return "of the parent"

    return function


for ending in str, SystemExit, NothingDone, ValueError:
    for on_lapse in "block", "retry":
        key = f"forks-{ending.__name__}-{on_lapse}"
        assert call(key, forking(ending, "in-progress"), on_lapse=on_lapse) == call(key, str) == "of the parent", key

for ending in str, NothingDone:
    key = f"forks-{ending.__name__}-settle"
    assert call(key, lambda _: 1 / 0) == "outcome-unknown"
    assert call(key, str, settle=forking(ending, "outcome-unknown")) == call(key, str) == "of the parent", key
