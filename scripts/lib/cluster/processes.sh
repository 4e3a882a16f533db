# shellcheck shell=bash
# Finds, starts and stops the processes of the local cluster (scripts/cluster): nodes, gateways and HAProxy.

# command_of prints the command line of a process, with spaces between the arguments.
command_of() {
  if [[ -r /proc/$1/cmdline ]]; then
    { tr '\0' ' ' <"/proc/$1/cmdline"; } 2>/dev/null || true # it may have ended meanwhile
  else
    ps -o args= -p "$1" 2>/dev/null || true
  fi
}

# pid_of prints the process id of a running node, gateway or balancer. After a crash, the id in a
# pid file may belong to another process. So the process must be a node on this data
# directory, a gateway on this port, or HAProxy with the name that this script gave it.
pid_of() {
  local pid='' command
  [[ -s $dir/$1.pid ]] || return 1
  read -r pid <"$dir/$1.pid" || true
  [[ $pid =~ ^[1-9][0-9]*$ ]] || return 1
  case $1 in
    balancer) [[ $(command_of "$pid") == *"haproxy -L onced-$http_base "* ]] || return 1 ;;
    g*) [[ $(command_of "$pid") == *" gateway "*"--listen $(gateway_addr "$1") "* ]] || return 1 ;;
    *)
      command=$(command_of "$pid")
      # The same directory may be spelt in another way.
      [[ $command == *" serve "*"--data-dir $dir/$1 "* ]] ||
        [[ $command =~ " serve ".*"--data-dir "(.*/$1)" " && ${BASH_REMATCH[1]} -ef $dir/$1 ]] || return 1
      ;;
  esac
  ! is_dead "$pid" || return 1
  say "$pid"
}

process_state() {
  if [[ -r /proc/$1/stat ]]; then
    local stat
    { stat=$(<"/proc/$1/stat"); } 2>/dev/null || return 0
    stat=${stat##*) }
    say "${stat%% *}"
  else
    ps -o stat= -p "$1" 2>/dev/null || true
  fi
}

# is_dead reports whether a process has ended. Its first thread can be a zombie while
# others, in the middle of a sync, still hold its ports.
is_dead() {
  local state tasks
  kill -0 "$1" 2>/dev/null || return 0
  state=$(process_state "$1")
  if [[ $state != Z* ]]; then
    [[ -z $state ]]
    return
  fi
  tasks=("/proc/$1/task"/*)
  ((${#tasks[@]} <= 1))
}
is_paused() { [[ $(process_state "$1") == T* ]]; }

# await_end waits until a process has ended, for $2 tenths of a second at most.
await_end() {
  local i
  for ((i = 0; i < $2; i++)); do
    is_dead "$1" && return 0
    sleep 0.1
  done
  is_dead "$1"
}

taken() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

check_ports() {
  local n port ports pid bad=''
  for n in "$@"; do
    case $n in
      balancer) ports=("$http_base" ${upstream:+"$gateway_base"}) ;;
      g*) ports=($((gateway_base + ${n#g}))) ;;
      *) ports=($((http_base + ${n#n})) $((raft_base + ${n#n}))) ;;
    esac
    for port in "${ports[@]}"; do
      if taken "$port"; then bad+=" $port"; fi
    done
  done
  # If a cluster's directory is removed, its nodes end, but its HAProxy stays. The ports of nodes would come first in $bad.
  if [[ "$bad " == " $http_base "* ]] && pid=$(pgrep -n -f "haproxy -L onced-$http_base -db " 2>/dev/null); then
    die "port $http_base taken by the HAProxy of an earlier cluster: stop it with \"kill $pid\"; nothing was started"
  fi
  local other="choose other ports with"
  [[ ! -s $dir/ports ]] || other="start a cluster elsewhere with ONCED_CLUSTER_DIR,"
  [[ -z $bad ]] || die "port$bad taken by another process: stop that one, or $other ONCED_HTTP_BASE, ONCED_RAFT_BASE and ONCED_GATEWAY_BASE; nothing was started"
}

# limit_variables hides the gateways' variables from another process $1. A node with an upstream would
# start a gateway of its own.
limit_variables() { [[ $1 == g* ]] || unset ONCED_UPSTREAM ONCED_SERVICE ONCED_NODES ONCED_LISTEN; }

# trial_scope is the gateways' key scope unless the user states one. It refuses the callers that it cannot tell apart.
trial_scope=authorization

# set_line sets line to the arguments of the node or gateway $1.
set_line() {
  local errors
  if [[ $1 == g* ]]; then
    line=(gateway --listen "$(gateway_addr "$1")" --nodes "$(http_addr "n${1#g}"),$(http_addr n1),$(http_addr n2),$(http_addr n3)" --upstream "$upstream")
    # shellcheck disable=SC2207 # bash 3.2 has no mapfile, and the words have no spaces
    line+=($(further gateways))
    # Ask onced what is missing, since a variable or a file may set it.
    errors=$("$bin" config "${line[@]}" 2>&1) || true
    [[ $errors != *"--service @none"* ]] || line+=(--service @none)
    [[ $errors != *"no key scope is set"* ]] || line+=(--namespace "$trial_scope")
  else
    line=(serve --node-id "$1" --data-dir "$dir/$1" --http-addr "$(http_addr "$1")" --raft-addr "$(raft_addr "$1")" --peers "$(peers)")
    # shellcheck disable=SC2207
    line+=($(further nodes))
  fi
}

# close_descriptors closes all file descriptors above standard error. A node would keep them open for as long as it runs:
# a caller that reads a pipe to its end would hang, and a caller's lock would never be released.
close_descriptors() {
  local fd
  for fd in /dev/fd/*; do
    fd=${fd##*/}
    case $fd in 0 | 1 | 2 | *[!0-9]*) ;; *) eval "exec $fd>&-" ;; esac
  done
}

start() {
  local n=$1 line=() program=$bin config=''
  if [[ $n == balancer ]]; then # -n: few enough connections for the default limit on open files
    program=$haproxy
    line=(-L "onced-$http_base" -db -n 400 -f "$root/deploy/haproxy/haproxy.cfg")
  else
    config=$(config_of "$n") || die "$n cannot start: ${config#onced: }"
    set_line "$n"
  fi
  printf -- '--- %s started at %s\n' "$n" "$(date)" >>"$dir/$n.log"
  # The process outlives this script and its terminal. Ctrl-C goes to a whole process group, so set -m
  # gives the process its own. If a program without a terminal has put this script into its group, as
  # the demo does, the process stays there: that program cleans up by killing the group.
  if [[ -t 0 || -t 1 || -t 2 ]] || kill -0 -- "-$$" 2>/dev/null; then set -m; fi
  (
    trap '' HUP
    limit_variables "$n"
    [[ $n != balancer ]] || configure_balancer
    exec 9>&- # on a line of its own, or bash 3.2 passes a copy of the lock to the program
    close_descriptors
    exec "$program" "${line[@]}" </dev/null >>"$dir/$n.log" 2>&1
  ) &
  set +m
  say $! >"$dir/$n.pid"
  disown
  [[ $n == balancer ]] || record_config "$n" "$config"
}

# has_failed reports whether a process that was just started has ended. It looks twice: onced executes
# itself again at its start, and seems dead for that moment.
has_failed() {
  local pid
  pid=$(<"$dir/$1.pid")
  is_dead "$pid" && sleep 0.5 && is_dead "$pid"
}

# await_port waits up to 30 s until the process $1 listens on the port $2.
await_port() {
  local i
  for ((i = 0; i < 300; i++)); do
    if taken "$2"; then return; fi
    ! has_failed "$1" || die "$1 ended: $(tail -n 1 "$dir/$1.log")${gateway_advice:-}"
    sleep 0.1
  done
  die "$1 does not listen on port $2 after 30 s: see \"$self logs $1\""
}

# find_haproxy sets the path of HAProxy. Debian installs it in a directory that only root has in PATH.
find_haproxy() {
  haproxy=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v "${HAPROXY:-haproxy}") ||
    die "--balancer needs HAProxy 2.4 or newer, so nothing was started: install it with \"sudo apt-get install haproxy\", \"sudo dnf install haproxy\" or \"brew install haproxy\", or name its binary in HAPROXY"
}

# configure_balancer exports the variables that deploy/haproxy/haproxy.cfg reads.
configure_balancer() {
  local i
  export ONCED_API_BIND=127.0.0.1:$http_base ONCED_GATEWAY_BIND=off
  [[ -z $upstream ]] || ONCED_GATEWAY_BIND=127.0.0.1:$gateway_base
  for i in 1 2 3; do
    export "ONCED_N${i}_API_PORT=$((http_base + i))" "ONCED_N${i}_GATEWAY_PORT=$((gateway_base + i))"
  done
  [[ -s $file ]] || return 0
  cd "$dir" # HAProxy splits these values at spaces, which the path may have
  export ONCED_API_SSL='ssl verify required ca-file ca.pem' ONCED_CHECK_SSL='check-ssl verify required ca-file ca.pem'
}

# start_balancer starts HAProxy unless it runs. It restarts an HAProxy that began without gateways.
start_balancer() {
  if [[ -n $upstream ]] && ! taken "$gateway_base"; then stop balancer; fi
  pid_of balancer >/dev/null || start balancer
  await_port balancer "$http_base"
}

# start_gateways starts the gateways that do not run, and waits until all listen.
start_gateways() {
  local g
  [[ -n $upstream ]] || return 0
  for g in "${gateways[@]}"; do pid_of "$g" >/dev/null || start "$g"; done
  for g in "${gateways[@]}"; do await_port "$g" $((gateway_base + ${g#g})); done
}

# stop stops a node, a gateway or the balancer gracefully.
stop() {
  local pid
  if pid=$(pid_of "$1"); then
    terminate "$pid"
    await_stop "$1" "$pid"
  fi
  rm -f "$dir/$1.pid"
}

# terminate asks a process to stop. It also resumes a paused one, which could not stop
# otherwise.
terminate() {
  kill -TERM "$1" 2>/dev/null || true
  kill -CONT "$1" 2>/dev/null || true
}

# await_stop waits until a node that was asked to stop has ended. $2 is its process id.
await_stop() {
  if ! await_end "$2" 1500; then # like TimeoutStopSec in deploy/systemd
    say "$1 did not stop within 150 s: killing it."
    kill -KILL "$2" 2>/dev/null || true
    await_end "$2" 50 || die "$1 (pid $2) cannot be killed"
  fi
}
