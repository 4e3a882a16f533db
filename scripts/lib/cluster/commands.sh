# shellcheck shell=bash
# The commands of scripts/cluster, except "up".

down() {
  local n pid waiting='' asked=() wipe=${1:-}
  [[ -z $wipe || $wipe == --wipe ]] || die "down takes --wipe or nothing"
  for n in balancer "${gateways[@]}"; do stop "$n"; done # their requests in flight need the nodes
  for n in "${nodes[@]}"; do
    if pid=$(pid_of "$n"); then
      waiting+=" $n"
      asked+=("$n" "$pid") # pid_of may not recognize a process that is ending
      terminate "$pid"
    fi
  done
  set -- ${asked[@]+"${asked[@]}"}
  while (($#)); do
    await_stop "$1" "$2"
    shift 2
  done
  for n in "${nodes[@]}"; do rm -f "$dir/$n.pid"; done
  [[ ! -e $dir/ports ]] || rm -f "$dir/environment"
  if [[ -n $waiting ]]; then say "Stopped:$waiting."; else say "Nothing was running."; fi
  if [[ -n $wipe && -d $dir ]]; then
    # "up" writes the ports first. Without them, n1 or onced.pem may belong to a cluster in production.
    if [[ ! -e $dir/ports ]]; then
      say "Nothing was removed: $dir has no cluster of this script."
      return
    fi
    for n in "${nodes[@]}"; do rm -rf "${dir:?}/$n"; done
    for n in "${nodes[@]}" "${gateways[@]}"; do rm -f "$dir/$n.log" "$dir/$n.pid" "$dir/$n.started" "$dir/$n.assumed"; done
    rm -f "$dir/ports" "$dir/settings" "$dir/balancer.log" "$file" "$dir/ca.pem" "$dir/example.token"
    rmdir "$dir" 2>/dev/null || true
    say "Removed the data in $dir."
  fi
}

status() {
  local n pid lines role term applied
  if askable >/dev/null; then need_binary; fi
  lines=$(report)
  printf '%-6s%-13s%-7s%-10s%s\n' NODE ROLE TERM APPLIED PID
  for n in "${nodes[@]}"; do
    role=- term=- applied=-
    if ! pid=$(pid_of "$n"); then
      role=down pid=-
    elif is_paused "$pid"; then
      role=paused
    elif grep -q "^$n  " <<<"$lines"; then
      read -r _ role term applied _ < <(grep "^$n  " <<<"$lines")
    fi
    printf '%-6s%-13s%-7s%-10s%s\n' "$n" "$role" "$term" "$applied" "$pid"
  done
  warn_if_nodes_differ "$lines"
}

kill_node() {
  local n pid
  n=$(chosen "${1:-}")
  pid=$(pid_of "$n") || die "$n is not running"
  kill -KILL "$pid"
  kill -CONT "$pid" 2>/dev/null || true
  await_end "$pid" 50 || die "$n (pid $pid) cannot be killed"
  rm -f "$dir/$n.pid"
  say "Killed $n (pid $pid). \"$self up\" starts it again."
}

pause() {
  local n pid
  n=$(chosen "${1:-}")
  pid=$(pid_of "$n") || die "$n is not running"
  kill -STOP "$pid"
  say "Paused $n (pid $pid). \"$self resume $n\" lets it go on."
}

resume() {
  local list=("${nodes[@]}")
  if [[ -n ${1:-} ]]; then
    known_node "$1"
    pid_of "$1" >/dev/null || die "$1 is not running"
    list=("$1")
  fi
  resume_paused "${list[@]}" || say "Nothing was paused."
}

# resume_paused resumes those of the named nodes that are paused. It fails if none is.
resume_paused() {
  local n pid resumed=''
  for n in "$@"; do
    if pid=$(pid_of "$n") && is_paused "$pid"; then
      kill -CONT "$pid"
      resumed+=" $n"
    fi
  done
  [[ -n $resumed ]] || return 1
  say "Resumed:$resumed."
}

restart() {
  local n='' list=("${nodes[@]}") given saved
  [[ -z ${1:-} || $1 == all ]] || n=$(chosen "$1")
  [[ -s $dir/ports ]] || die "there is no cluster in $dir: start one with \"$self up\""
  load_upstream
  if [[ -n $n ]]; then list=("$n"); elif [[ -n $upstream ]]; then list+=("${gateways[@]}"); fi
  given=$(variables)
  load_settings
  build
  check_start "${list[@]}"
  explain_overrides "$given"
  renew "${list[@]}"
  if [[ -z $n ]]; then
    keep_settings
  else
    # The variables of "restart n2" are for that node alone. They are not saved, and last until "up" gets a new setting.
    if saved=$(saved_config_of "$n"); then record_config "$n" "$saved" assumed; fi
    warn_if_nodes_differ "$(report)"
  fi
}

# renew restarts the named nodes and gateways one at a time, so that the others serve meanwhile.
renew() {
  local n
  for n in "$@"; do
    stop "$n"
    check_ports "$n"
    start "$n"
    if [[ $n == g* ]]; then
      await_port "$n" $((gateway_base + ${n#g}))
    elif (($(count_running) < 2)); then
      say "Started $n. It waits for a second node."
      continue
    else
      await_ready "$n" || exit 1
    fi
    say "Restarted $n."
  done
}

count_running() {
  local n count=0
  for n in "${nodes[@]}"; do
    if pid_of "$n" >/dev/null; then count=$((count + 1)); fi
  done
  say $count
}

logs() {
  local arg names=() files=() follow=()
  for arg in "$@"; do
    if [[ $arg == -f ]]; then follow=(-f); else
      [[ $arg == g[123] || $arg == balancer ]] || known_node "$arg"
      names+=("$arg")
    fi
  done
  ((${#names[@]} > 0)) || names=("${nodes[@]}" "${gateways[@]}")
  for arg in "${names[@]}"; do
    [[ -e $dir/$arg.log ]] && files+=("$dir/$arg.log")
  done
  ((${#files[@]} > 0)) || die "there are no logs in $dir: start the cluster with \"$self up\""
  tail -n 100 ${follow[@]+"${follow[@]}"} "${files[@]}"
}

# load runs examples/load on all three nodes, whether or not each is running now.
load() {
  local secure=()
  (($(count_running) > 0)) || die "no node is running: start them with \"$self up\""
  compile load "$root" ./examples/load
  [[ ! -s $file ]] || secure=(--ca "$dir/ca.pem" --token-file "$dir/example.token")
  exec "$root/bin/load" --nodes "$(http_addr n1),$(http_addr n2),$(http_addr n3)" ${secure[@]+"${secure[@]}"} "$@"
}

# demo runs tools/cmd/onced-demo, which starts another cluster by this script.
demo() {
  build
  compile payments "$root/examples/payments" .
  compile onced-demo "$root/tools" ./cmd/onced-demo
  export ONCED_CLUSTER_BINARY=$bin
  exec 9>&- # on a line of its own, as in start
  exec "$root/bin/onced-demo" "$@"
}
