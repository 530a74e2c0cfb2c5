# Prints a sequence of JSON values: each read as a string, and then its answer.
source "$(dirname "$0")/common.sh"

reads=(
  'token list' 'bulk list'
  'list order --where ctx.customer=='\''ada'\' 'list ticket --count' 'list ticket --limit 3'
  'children order/key' 'stream read video/intro log' 'history video/intro' 'statistics trip'
  'incident list trip' 'incident list payment' 'task list parcel' 'task list trip' 'task queues'
)
for machine in order parcel trip seat payment; do
  reads+=("list $machine --context" "machine show $machine")
done
for instance in order/{unpaid,key} trip/{reserved,undoing,stuck,halfway,running,cancelling,retrying} \
  seat/third payment/{lost,waiting}; do
  reads+=("get $instance" "history $instance")
done
reads+=('get video/intro')

for read in "${reads[@]}"; do
  read -ra arguments <<<"$read"
  echo "\"$read\""
  quorate "${arguments[@]}"
done
