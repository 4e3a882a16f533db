#!/usr/bin/env bash
# Places 30 orders with curl, and retries as docs/retries.md says. ONCED_ADDR lists the nodes, or one load balancer.
set -euo pipefail
IFS=, read -r -a nodes <<<"${ONCED_ADDR:-127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003}"
next=0

# create stores the JSON value $1, and prints the resource.
create() {
  local key response deadline=$((SECONDS + 60))
  key=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n') # once, for all tries
  while ((SECONDS < deadline)); do
    next=$(((next + 1) % ${#nodes[@]}))
    response=$(curl -s --max-time 15 -w '%{http_code}' "http://${nodes[next]}/create" \
      -H 'Content-Type: application/json' -H "Idempotency-Key: $key" -d "{\"data\":$1}") || response=000
    case ${response: -3} in
      201) echo "${response%???}" && return ;;
      000 | 408 | 425 | 429 | 500 | 50[234]) sleep 0.2 ;; # 000 is a timeout or a broken connection
      *) echo "onced refused $1: ${response%???}" >&2 && return 1 ;;
    esac
  done
  echo "no final response for $1, which may be stored: retry later with the key $key" >&2
  return 1
}

for order in {1..30}; do
  create "{\"order\":$order}"
  sleep 0.2 # so that the orders meet several leader faults in the client test
done
