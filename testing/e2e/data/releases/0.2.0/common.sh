# What the scripts of this release share. They run in an empty directory, or in what `start.sh` has
# left there. $QUORATE names the binary, $QUORATE_ENDPOINTS one node, and $QUORATE_CERTS the
# certificate of the client `dev`.
set -eEuo pipefail
trap 'echo "failed in line $LINENO of ${BASH_SOURCE[0]}: $BASH_COMMAND" >&2' ERR
export QUORATE_TIMEOUT=1m
here=$(dirname "${BASH_SOURCE[0]}")

quorate() {
  "$QUORATE" --output json "$@"
}

# Runs a command with the token of the principal `ann`.
as_ann() {
  QUORATE_TOKEN=$(<ann.token) QUORATE_CERTS=$QUORATE_CERTS/.. "$@"
}

# Like any client, curl repeats a request that a busy node has answered with 503.
CURL_OPTIONS=(--silent --show-error --fail-with-body --retry 8 --noproxy '*'
  --cacert "$QUORATE_CERTS/ca.crt" --cert "$QUORATE_CERTS/tls.crt" --key "$QUORATE_CERTS/tls.key")

# Prints the response to a POST of a path below /v1. Further arguments go to curl.
post() {
  curl "${CURL_OPTIONS[@]}" --header 'Content-Type: application/json' --data "$2" \
    "$QUORATE_ENDPOINTS/v1/$1" "${@:3}"
}

# Whether a command prints this text, apart from white space.
prints() {
  [[ $({ "${@:2}" || true; } | tr -d ' \n') == *"$1"* ]]
}

# Repeats a command until it succeeds.
await() {
  local deadline=$((SECONDS + 180))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: $*" >&2; return 1; }
    sleep 0.1
  done
}

# Completes this many tasks of MACHINE/TASK. Further arguments go to `task run`.
work() {
  timeout 180 "$QUORATE" task run "$2" --max-tasks "$1" "${@:3}" -- true
}

# Leases the task of a machine that has this name and key, and prints the lease.
lease() {
  post "machines/$1/tasks/poll?wait=1m" "{\"worker\":\"w\",\"tasks\":[\"$2\"],\"max\":1,\"key\":\"$3\"}" |
    grep --only-matching 'l-[0-9a-f]*-[0-9.]*'
}

# Reports on a lease of a machine, with these further fields.
report() {
  post "machines/$1/tasks/report" "{\"reports\":[{\"lease\":\"$2\",$3}]}"
}

# Sends the first request of a session.
pay_in_session() {
  post machines/order/instances/session/proposals '{"event":"pay"}' \
    --header 'Quorate-Request: 6f1e8a60c2f94d0fb7a1d50ee4c1c9aa:1'
}
