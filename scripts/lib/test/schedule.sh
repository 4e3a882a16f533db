# shellcheck shell=bash
# Runs the checks that scripts/test has chosen, and reports their results. The check NAME is the function
# check_NAME. Several lanes run at once, and share their state through files in $results.

# Exit status of a check that could not run: root, Git, shellcheck, Node, Python, mypy, flake8,
# micromamba or the vulnerability database is missing. A Go test that lacks something skips,
# and fails with CI=true (internal/tests/needs).
not_run=77

# lower_priority lowers the CPU priority of the calling subshell.
lower_priority() { sh -c 'renice -n "$0" -p "$PPID"' "$1" >/dev/null; }

# tell prints at once. The output of a check goes to a file.
exec 3>&1
tell() { echo "$*" >&3; }

# fail reports a failure at once. It is repeated at the end, where a long output cannot hide it.
fail() { echo "FAIL $*" | tee -a "$results/failures" >&3; }

is_chosen() { [[ " ${chosen[*]} " == *" $1 "* ]]; }

# perform runs the given checks that were chosen and have not started yet, and prints the
# result and the time of each. The lanes compete, so the CPU time says better what a check costs.
perform() {
  local check status took watcher elapsed user system TIMEFORMAT='%0R %0U %0S'
  for check in "$@"; do
    is_chosen "$check" || continue
    mkdir "$results/$check" 2>/dev/null || continue # another perform has started this check
    watch "$check" >/dev/null &
    watcher=$!
    (time "check_$check" >"$results/$check.out" 2>&1) 2>"$results/$check.time" # a subshell, or other lanes would count
    status=$?
    { kill -KILL $watcher && wait $watcher; } 2>/dev/null # with TERM, a subshell that has only just begun runs the EXIT trap
    read -r elapsed user system < <(tail -n 1 "$results/$check.time")
    took="$elapsed s, $((user + system)) s of CPU"
    if ((status == 0)); then
      tell "ok   $check ($took)"
      echo >"$results/$check.passed"
    elif ((status == not_run)); then
      tell "     $check was not run: $(tail -n 1 "$results/$check.out")"
      echo >"$results/$check.skipped"
    else
      sed 's/^/     /' "$results/$check.out" >&3
      fail "$check ($took), again: scripts/test $check"
    fi
  done
}

# watch reports a check that takes longer than a second. Once a minute it shows the last
# line of its output. The last sleep outlives the check, so it must not inherit the script's
# output: "scripts/test 2>&1 | tee log" would wait for it.
watch() {
  local said began=$SECONDS pause=1
  while sleep "$pause" 2>/dev/null 3>&-; do
    said=$(tail -n 1 "$results/$1.out" | cut -c 1-120)
    tell "...  $1 ($((SECONDS - began)) s) $said"
    pause=60
  done
}

count() { find "$results" -name "*.$1" | wc -l; }
