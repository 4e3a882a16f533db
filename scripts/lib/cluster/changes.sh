# shellcheck shell=bash
# Checks the settings of the local cluster (scripts/cluster), and finds the processes that a change reaches.
#
# Before "up" or "restart" stops or saves anything, onced checks the settings that the nodes and the gateways
# would get. "up" then restarts only what a changed setting reaches, one process at a time, and names that
# setting, but never its value, which may be a secret.
#
# "onced config" prints what a process would make of its flags, variables and configuration file. Each start
# records that in a file such as n1.started, and "up" compares it with what onced prints now. So ONCED_TTL=60m
# after ONCED_TTL=1h restarts nothing, and the next "up" finishes or reverts a change that Ctrl-C interrupted.

# config_of runs "onced config" with the flags and variables of the node or gateway $1, and with further
# flags. It prints the configuration, or the error.
config_of() (
  local line=() command=print
  [[ $1 == n* ]] || command=gateway
  set_line "$1"
  limit_variables "$1"
  shift
  "$bin" config "$command" "${line[@]:1}" "$@" 2>&1
)

# saved_config_of is config_of with the saved settings instead of those of this call.
saved_config_of() (
  local name pid
  for name in $(variables | cut -d= -f1); do unset "$name"; done
  load_settings
  if [[ $1 == g* ]] && pid=$(pid_of "$1"); then load_upstream "$(upstream_of "$pid")"; fi
  config_of "$1"
)

# record_config records that the process $1, which was just started, has the configuration $2. If $3 is
# "assumed", that record counts only for calls without a new setting.
record_config() { printf '%s\n' "$(<"$dir/$1.pid")" "$2" >"$dir/$1.${3:-started}"; }

# has_record reports whether the running process $1 has a record of the kind $2.
has_record() { [[ $(kept "$1.$2" | sed -n 1p) == "$(pid_of "$1")" ]]; }

has_new_setting() { [[ $environment != "$(kept environment)" || $settings != "$(kept settings)" ]]; }

# running_config_of prints the configuration of a running process. A process that an earlier release of
# this script has started has no record with its process ID, and is taken to have the saved settings.
running_config_of() {
  if ! has_new_setting && has_record "$1" assumed; then
    sed 1d "$dir/$1.assumed"
  elif has_record "$1" started; then
    sed 1d "$dir/$1.started"
  else
    saved_config_of "$1"
  fi
}

# values prints the configuration $2 of the process $1 as lines such as "ttl: 1h", with all routes in one line.
# It omits the paths in $dir, which each call may spell in another way, and the settings of a node's
# built-in gateway, which does not run here.
values() {
  local omitted='data-dir|tls'
  [[ $1 == g* ]] || omitted+='|gateway-.*|upstream.*|service|third-party|max-waiters-per-key'
  awk -v omitted="^($omitted|routes):" '
    /^#/ || $1 ~ omitted { next }
    { sub(/ +# [^#]*$/, "") } # the source of the value
    /^service: "@none"$/ { $2 = "\"\"" } # both mean no name
    /^ / { routes = routes $0; next }
    { print }
    END { print "routes:" routes }' <<<"$2"
}

# changes prints the names of the settings that the configuration $2 changes for the running process $1,
# such as "ONCED_LEASE, ONCED_TTL". A setting that only one of two releases has is no change.
changes() {
  local before
  if ! before=$(running_config_of "$1"); then
    say "settings that replace invalid ones"
    return
  fi
  { values "$1" "$before" && values "$1" "$2"; } | awk -F: '
    ($1 in before) && before[$1] != $0 {
      name = $1 == "routes" ? "the routes" : "ONCED_" toupper($1)
      gsub(/-/, "_", name)
      names = names (names ? ", " : "") name
    }
    { before[$1] = $0 }
    END { print names }'
}

# find_outdated sets outdated to the running processes that a changed setting reaches, and reasons to the
# names of their changed settings. $1 is the URL of --upstream, if this call has one.
find_outdated() {
  local n config names
  outdated=() reasons=()
  for n in "${nodes[@]}" "${gateways[@]}"; do
    pid_of "$n" >/dev/null || continue
    if config=$(config_of "$n"); then
      names=$(changes "$n" "$config")
      [[ -z $names ]] || outdated+=("$n") reasons+=("$names")
    elif [[ -z $1 ]] && ! has_new_setting; then
      # This call asks for no change. Its configuration file may have been deleted, for example.
      say "Warning: $n keeps running, but could not start again: ${config#onced: }" >&2
    else
      refuse "$n" "$config"
    fi
  done
}

# check_flags lets onced check the flags of "up" as they were typed. As a variable, an unknown flag would be ignored.
check_flags() {
  local flag given=() why
  for flag in "$@"; do [[ $flag == --*= ]] || given+=("$flag"); done
  ((${#given[@]} > 0)) || return 0
  given+=(${upstream:+--upstream "$upstream"})
  why=$(ONCED_CLUSTER_FLAGS='' config_of n1 "${given[@]}") && return
  [[ $why != *"no key scope is set"* ]] || { why=$(ONCED_CLUSTER_FLAGS='' config_of n1 "${given[@]}" --namespace "$trial_scope") && return; }
  die "${why#onced: }"
}

# check_start lets onced check the settings of the named processes, and the files that the settings name.
check_start() {
  local n why
  for n in "$@"; do
    [[ $n == balancer ]] || why=$(config_of "$n" --read-files) || refuse "$n" "$why"
  done
}

# refuse ends the script with onced's error $2 about the settings of the process $1.
refuse() {
  [[ -z $upstream || $2 != *"routes need --upstream"* ]] ||
    die "the --config file has routes, but the nodes read it too, and take none, so nothing was stopped or saved. To give the file to the gateways alone, add --config=/dev/null to ONCED_CLUSTER_FLAGS, export that variable, and pass the nodes' settings as flags"
  die "${2#onced: }
$1 would not start, so nothing was stopped or saved. Correct the setting, or remove it with an empty value, as in ONCED_TTL= or --ttl="
}

# with_trial_file runs a check as if "up --secure" had already made the cluster file, which settings such as
# --open-metrics need. The real file comes after the checks, since it turns TLS on until "down --wipe".
with_trial_file() (
  trial=$(mktemp -d)
  trap 'rm -r "$trial"' EXIT
  "$bin" cert init "$trial/onced.pem" >/dev/null
  ONCED_TLS=$trial/onced.pem "$@"
)
