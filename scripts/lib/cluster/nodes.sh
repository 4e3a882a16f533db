# shellcheck shell=bash
# Asks the nodes of the local cluster (scripts/cluster) for their roles and their readiness.

known_node() {
  local n
  for n in "${nodes[@]}"; do [[ $n == "$1" ]] && return 0; done
  die "there is no node $1: they are ${nodes[*]}"
}

# as_operator runs a command of onced. It needs no token, and the shell's may be that of another cluster.
as_operator() { ONCED_TOKEN='' "$bin" "$@"; }

# askable prints the HTTP addresses of the nodes that can respond.
askable() {
  local n pid list=''
  for n in "${nodes[@]}"; do
    if pid=$(pid_of "$n") && ! is_paused "$pid"; then list+=${list:+,}$(http_addr "$n"); fi
  done
  [[ -n $list ]] || return 1
  say "$list"
}

# report prints all that "onced status" says: a table with a line for each node, and then warnings and errors.
report() {
  local addrs
  addrs=$(askable) || return 0
  as_operator status --addr "$addrs" --timeout 5s 2>&1 || true
}

# warn_if_nodes_differ repeats the warning about the settings for keys, if the report $1 has it. Nodes differ
# after Ctrl-C in a change of settings, and after a restart of one node with other variables.
warn_if_nodes_differ() {
  local pattern='different settings for keys (\([^)]*\))'
  [[ $1 =~ $pattern ]] || return 0
  say "Warning: the nodes differ in --ttl or --lease ${BASH_REMATCH[1]}. \"$self restart\" gives all of them the same settings." >&2
}

# leader waits for the cluster to have a leader and prints its name.
leader() {
  local i name
  (($(count_running) > 0)) || die "no node is running: start them with \"$self up\""
  need_binary
  for ((i = 0; i < 50; i++)); do
    name=$(report | awk '/^n[0-9]  / && $2 == "leader" { print $1 }')
    if [[ -n $name ]]; then
      say "$name"
      return
    fi
    sleep 0.2
  done
  die "no node leads: most likely a quorum is not running, or is paused (\"$self status\")"
}

# chosen prints the name of the node that an argument means.
chosen() {
  [[ -n ${1:-} ]] || die "which node? give ${nodes[*]} or leader"
  if [[ $1 == leader ]]; then leader; else
    known_node "$1"
    say "$1"
  fi
}

cannot_join() {
  say "this script cannot add or replace nodes. To begin again with three empty nodes, run \"$self down --wipe\", which deletes the data of all nodes"
}

# not_ready prints why a node is not ready. A node that has lost its data advises commands for a real cluster, so other advice follows then.
not_ready() {
  say "cluster: $1" >&2
  [[ $1 != *--join* && $1 != *"onced node "* ]] || say "cluster: $(cannot_join)" >&2
}

# await_ready waits up to 30 s for the named nodes, whatever the others do. It looks for
# the table that "onced status" prints, since that command fails while any node is
# missing. If a node ends, await_ready prints its last log line. If $bootstrap is set, empty nodes form a new cluster.
await_ready() {
  local deadline=$((SECONDS + 30)) n addrs='' why=''
  for n in "$@"; do addrs+=${addrs:+,}$(http_addr "$n"); done
  while ((SECONDS < deadline)); do
    [[ -z ${bootstrap:-} ]] || as_operator node bootstrap --addr "$addrs" --timeout 1s 2>/dev/null || true
    why=$(as_operator status --addr "$addrs" --wait 1s 2>&1) || true
    [[ $why != NODE* ]] || return 0
    for n in "$@"; do
      if has_failed "$n"; then
        not_ready "$n ended: $(tail -n 1 "$dir/$n.log")"
        return 1
      fi
    done
  done
  not_ready "not ready after 30 s: $why (see \"$self logs\")"
  return 1
}
