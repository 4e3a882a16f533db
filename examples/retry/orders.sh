#!/usr/bin/env bash
# Places 30 orders with curl, and retries as docs/retries.md says. ONCED_ADDR lists the nodes, or one load balancer.
set -euo pipefail
IFS=, read -r -a nodes <<<"${ONCED_ADDR:-127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003}"
next=0
headers=$(mktemp)
trap 'rm -f "$headers"' EXIT

# pause waits for the last response's Retry-After, and for a random time of up to $1 ms.
pause() {
  local after ms=$((RANDOM % $1))
  after=$(sed -n 's/^[Rr]etry-[Aa]fter: *\([0-9]*\).*/\1/p' "$headers")
  sleep "$((${after:-0} + ms / 1000)).$(printf %03d $((ms % 1000)))"
}

# create stores the JSON value $1, and prints the resource.
create() {
  local key response limit=200 deadline=$((SECONDS + 60))
  key=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n') # once, for all tries
  while ((SECONDS < deadline)); do
    next=$(((next + 1) % ${#nodes[@]}))
    : >"$headers"
    response=$(curl -s --max-time 15 -D "$headers" -w '%{http_code}' "http://${nodes[next]}/create" \
      -H 'Content-Type: application/json' -H "Idempotency-Key: $key" -d "{\"data\":$1}") || response=000
    case ${response: -3} in
      201) echo "${response%???}" && return ;;
      000 | 408 | 425 | 429 | 500 | 50[234]) pause "$limit" ;; # 000 is a timeout or a broken connection
      *) echo "onced refused $1: ${response%???}" >&2 && return 1 ;;
    esac
    limit=$((limit < 4000 ? limit * 2 : 8000))
  done
  echo "no final response for $1, which may be stored: retry later with the key $key" >&2
  return 1
}

for order in {1..30}; do
  create "{\"order\":$order}"
  sleep 0.2 # so that the orders meet several leader faults in the client test
done
