# shellcheck shell=bash
# The ports, flags, environment variables and TLS files of the local cluster (scripts/cluster).

# load_ports sets the ports. Those of an existing cluster cannot change, since its nodes
# know each other by them.
load_ports() {
  local kept_http='' kept_raft='' kept_gateway=''
  if [[ -s $dir/ports ]]; then
    read -r kept_http kept_raft kept_gateway <"$dir/ports"
  fi
  http_base=${ONCED_HTTP_BASE:-${kept_http:-8000}}
  raft_base=${ONCED_RAFT_BASE:-${kept_raft:-7000}}
  gateway_base=${ONCED_GATEWAY_BASE:-${kept_gateway:-9000}}
  valid_base ONCED_HTTP_BASE "$http_base"
  valid_base ONCED_RAFT_BASE "$raft_base"
  valid_base ONCED_GATEWAY_BASE "$gateway_base"
  apart ONCED_HTTP_BASE "$http_base" ONCED_RAFT_BASE "$raft_base"
  # The file of an older cluster has no port for gateways.
  if [[ -n $kept_http && "$http_base $raft_base $gateway_base" != "$kept_http $kept_raft ${kept_gateway:-$gateway_base}" ]]; then
    die "the cluster in $dir was made with ONCED_HTTP_BASE=$kept_http ONCED_RAFT_BASE=$kept_raft${kept_gateway:+ ONCED_GATEWAY_BASE=$kept_gateway}: use those, or remove it with \"ONCED_HTTP_BASE= ONCED_RAFT_BASE= ONCED_GATEWAY_BASE= $self down --wipe\""
  fi
}

valid_base() {
  local highest=$((65535 - ${#nodes[@]}))
  [[ $2 =~ ^[1-9][0-9]{0,4}$ && $2 -le $highest ]] ||
    die "$1=$2 is not a port to count from: use a number from 1 to $highest"
}

apart() {
  (($2 - $4 >= ${#nodes[@]} || $4 - $2 >= ${#nodes[@]})) ||
    die "$1=$2 and $3=$4 give two nodes the same port: choose them further apart"
}

keep_ports() { say "$http_base $raft_base $gateway_base" >"$dir/ports"; }

# A node that starts again must get the settings that the others have, even from another terminal.
# So two files in $dir keep them, as lines such as ONCED_TTL=5s:
#
#   environment   the variables that "up" or "restart" was called with, until "down"
#   settings      the flags of "up", until "down --wipe". They override variables, as in onced itself

# kept prints one of these files, if it exists.
kept() { [[ ! -e $dir/$1 ]] || cat "$dir/$1"; }

# latest prints the last line of each variable, unless its value is empty.
latest() { awk -F= '{ line[$1] = $0 } END { for (name in line) if (line[name] ~ /=./) print line[name] }' | sort; }

# variables prints the variables of this call that may configure nodes or gateways. No setting has a second line.
# Paths become absolute, as in as_variables, since a later call may come from another directory. onced expands ~/ itself.
variables() {
  local name value
  for name in $(compgen -e -- ONCED_); do
    value=${!name}
    case ${name#ONCED_} in
      CLUSTER_DIR | CLUSTER_BINARY | *_BASE | UPSTREAM | ADDR | TLS | TOKEN) continue ;;
      CONFIG | HTTP_CERT | HTTP_KEY | *_FILE) [[ -z $value || $value == /* || $value == \~/* ]] || value=$(path_of "$name" "$value") ;;
    esac
    say "$name=${value%%$'\n'*}"
  done
}

# path_of prints the path for the variable $1, whose value $2 is relative. If there is no such file here, the
# shell may have exported the variable for an earlier call in another directory. Then that call's path stays.
path_of() {
  local saved
  saved=$(kept environment | sed -n "s/^$1=//p")
  if [[ ! -e $2 && /$saved == */"$2" ]]; then say "$saved"; else say "$PWD/$2"; fi
}

# as_variables prints flags as variables: "--unique email --unique phone" is ONCED_UNIQUE=email,phone.
# Nodes and gateways both read these, so --ttl applies to the keys of both.
as_variables() {
  local flag value
  while (($#)); do
    flag=${1%%=*} value=${1#*=}
    # No range of letters: in a Turkish locale, the range from a to z has no i.
    [[ $flag =~ ^--[[:lower:]][[:lower:][:digit:]-]*$ ]] || die "up does not take \"$1\": give flags such as --ttl 5s, or see \"$self help\""
    if [[ $1 == "$flag" && ${2:---} == --* ]]; then
      value=true
    elif [[ $1 == "$flag" ]]; then
      value=$2
      shift
    fi
    shift
    case $flag in
      --nodes) die "this script always runs three nodes: remove --nodes $value, or see docs/start.md#five-local-nodes for a cluster of five" ;;
      --read-files) die "--read-files is a flag of \"onced config\", and up checks the files anyway: remove it" ;;
      --join) die "$(cannot_join)" ;;
      --node-id | --data-dir | --http-addr | --raft-addr | --raft-advertise | --peers | --listen | --gateway-addr | --tls)
        die "this script sets $flag itself: see \"$self help\" for other ports, another directory, gateways and TLS"
        ;;
      --config | --http-cert | --http-key | --*-file) [[ -z $value || $value == /* ]] || value=$PWD/$value ;;
    esac
    say "ONCED_$(tr a-z- A-Z_ <<<"${flag#--}")=$value"
  done | awk -F= '{ line[$1] = ($1 in seen) ? line[$1] "," substr($0, length($1) + 2) : $0; seen[$1] } END { for (name in line) print line[name] }'
}

# flag_of prints the flag of a variable: ONCED_LOG_LEVEL is --log-level.
flag_of() { say "--$(tr A-Z_ a-z- <<<"${1#ONCED_}")"; }

# load_settings exports the settings of the nodes. Its arguments are new flags of "up".
load_settings() {
  local line added
  added=$(as_variables "$@")
  environment=$({ kept environment && variables; } | latest)
  settings=$({ kept settings && say "$added"; } | latest)
  for line in $(variables | sed -n 's/^\(ONCED_[^=]*\)=$/\1/p'); do unset "$line"; done # ONCED_TTL= returns to the default
  while IFS= read -r line; do
    [[ -z $line ]] || export "${line?}"
  done <<<"$environment"$'\n'"$settings"
}

# explain_overrides names the values that have no effect: another value displaces them, or onced has no such setting.
# $1 has the variables that the script was called with.
explain_overrides() {
  local name value flag of new of_node='' of_gateway='' extra=" ${ONCED_CLUSTER_FLAGS:-} "
  [[ -z $1 ]] || of_node=$(config_of n1) || true
  [[ -z $1 || -z $upstream ]] || of_gateway=$(config_of g1) || true
  while IFS='=' read -r name value; do
    if [[ $of_node == *" $name is not a setting"* && ${of_gateway:-$of_node} == *" $name is not a setting"* ]]; then
      say "Warning: $name is not a setting of the nodes${upstream:+ or the gateways}, and has no effect on them." >&2
    fi
    new=$(sed -n "s/^$name=//p" <<<"$settings")
    [[ -z $value || -z $new || $new == "$value" ]] ||
      say "$name has no effect, since a flag of \"up\" overrides it. To remove that flag, run: $self up $(flag_of "$name")="
  done <<<"$1"
  while IFS='=' read -r name value; do
    flag=$(flag_of "$name") of=nodes
    [[ $flag != --gateway-* ]] || of=gateways
    if [[ $extra == *" $flag"[=\ ]* && $extra != *" $flag"[=\ ]"$value "* ]]; then
      say "Warning: $flag is set twice, and the $of take its value from ONCED_CLUSTER_FLAGS. If you do not want that, remove $flag from that variable." >&2
    fi
  done <<<"$(latest <<<"$environment"$'\n'"$settings")"
}

keep_settings() {
  if has_new_setting; then rm -f "$dir"/*.assumed; fi # they describe the old settings (record_config)
  say "$environment" >"$dir/environment"
  say "$settings" >"$dir/settings"
}

# load_upstream sets the service behind the gateways: the given one, otherwise that of the
# running gateways, if any.
load_upstream() {
  local n pid
  upstream=${1:-${ONCED_UPSTREAM:-}}
  for n in "${gateways[@]}"; do
    [[ -z $upstream ]] || break
    if pid=$(pid_of "$n"); then upstream=$(upstream_of "$pid"); fi
  done
  [[ -n $upstream ]] || return 0
  [[ $upstream =~ ^https?://[^[:space:]]+$ ]] ||
    die "\"$upstream\" is no upstream: give a URL, such as http://127.0.0.1:9900"
  apart ONCED_GATEWAY_BASE "$gateway_base" ONCED_HTTP_BASE "$http_base"
  apart ONCED_GATEWAY_BASE "$gateway_base" ONCED_RAFT_BASE "$raft_base"
}

# upstream_of prints the upstream of a running gateway.
upstream_of() {
  if [[ $(command_of "$1") =~ " --upstream "([^ ]+) ]]; then say "${BASH_REMATCH[1]}"; fi
}

# load_file makes nodes and commands speak TLS if there is a cluster file.
load_file() {
  file=$dir/onced.pem scheme=http curl=curl
  [[ -s $file ]] || return 0
  export ONCED_TLS=$file
  scheme=https
}

# check_exported_file handles an ONCED_TLS that is not this cluster's. "up --secure" advises to export
# that variable, so the shell still has it when "down --wipe" has removed the file.
check_exported_file() {
  [[ -n ${ONCED_TLS:-} && ! -s $file ]] || return 0
  local effect="is not this cluster's own file. Without --secure the nodes use it, and refuse http://"
  if [[ ! -e ${ONCED_TLS/#\~/${HOME:-}} ]]; then
    effect="does not exist, and is ignored here, but commands of onced fail with it"
    export -n ONCED_TLS
  fi
  [[ $command != up ]] || say "Warning: ONCED_TLS=$ONCED_TLS $effect. Unless you need it, run: unset ONCED_TLS" >&2
}

# make_file creates the cluster file, and the CA certificate for applications.
make_file() {
  [[ ! -s $file ]] || return 0
  "$bin" cert init "$file" >/dev/null
  "$bin" cert ca "$file" >"$dir/ca.pem"
  load_file
}

http_addr() { say "127.0.0.1:$((http_base + ${1#n}))"; }
raft_addr() { say "127.0.0.1:$((raft_base + ${1#n}))"; }
gateway_addr() { say "127.0.0.1:$((gateway_base + ${1#g}))"; }

peers() {
  local n list=''
  for n in "${nodes[@]}"; do list+=${list:+,}$n=$(raft_addr "$n"); done
  say "$list"
}

# further prints the part of ONCED_CLUSTER_FLAGS that is for nodes, or for gateways.
further() {
  local word words=() of=nodes
  read -ra words <<<"${ONCED_CLUSTER_FLAGS:-}"
  for word in ${words[@]+"${words[@]}"}; do
    case $word in
      --gateway-*) of=gateways ;;
      --*) of=nodes ;;
    esac
    [[ $of != "$1" ]] || say "$word"
  done
}
