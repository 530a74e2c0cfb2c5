# Stores records of many kinds, and leaves work open. `finish.sh` completes that work.
source "$(dirname "$0")/common.sh"

quorate apply "$here"/machines/*.toml
quorate time-zones update
quorate storage set --feed-max-age 36500d

# A principal with a token and a signing key.
quorate token create dev --role operator --certificate
"$QUORATE" token create ann --role proposer:order --role support >ann.token
quorate key create ann

# Timers, deferred events, a signature, a rejection, children, an idempotency key and a session.
for id in unpaid key session; do
  quorate create order/$id --context '{"customer":"ada","skus":["mug","tea"]}'
  quorate propose order/$id rate
done
as_ann quorate propose order/unpaid rate --sign ann.key
prints unknown_event quorate propose order/unpaid ship
quorate propose order/key pay --key pay-once
post sessions '{"id":"6f1e8a60c2f94d0fb7a1d50ee4c1c9aa"}'
pay_in_session
await prints '"Dispatching":4' quorate list parcel --count
work 1 parcel/dispatch --key mug
quorate task pause parcel/dispatch

# A saga in each phase.
for id in reserved undoing stuck halfway; do
  quorate create trip/$id
  work 1 trip/flight --key $id
  work "$([ $id = halfway ] && echo 1 || echo 3)" trip/hotel --key $id
done
quorate propose trip/stuck cancel
report trip "$(lease trip cancel_hotel stuck)" \
  '"action":"fail","permanent":true,"error":{"code":"closed","message":"no answer"}'
quorate propose trip/undoing cancel
for id in running cancelling retrying; do
  quorate create trip/$id
  lease trip flight $id >$id.lease
done
quorate propose trip/cancelling cancel
report trip "$(<retrying.lease)" '"action":"fail","error":{"code":"busy","message":"later"}'
quorate task limit trip/hotel --concurrency 5

# Regions, spawned work whose worker has died, and a stream with an open attempt. The context is
# large, and the history long.
quorate create video/intro --context "{\"script\":\"$(printf 'line %d. ' {1..300})\"}"
for number in {1..40}; do
  quorate propose video/intro edit --data "{\"text\":\"edit $number. \"}"
done
lease video encode intro >encode.lease
quorate stream append video/intro log '"half done"' --lease "$(<encode.lease)"
post machines/video/tasks/renew "{\"leases\":[{\"lease\":\"$(<encode.lease)\",\"progress\":50}]}"
lease video scan intro
await prints '"suspect":true' quorate task list video/scan

# A cron timer. It is the only one that fires as the recording ages, so `read.sh` leaves it out.
quorate create digest/news

# A queue for a limit.
for id in first second third; do
  quorate create seat/$id
done

# A message that has become an incident.
quorate propose payment/lost capture --create --context '{"ticket":"missing"}'
await prints instance_not_found quorate incident list payment

# A purge that no compaction has followed.
quorate create video/secret
quorate stream append video/secret log '"private"'
quorate delete video/secret --purge --force --reason 'on request'

# A suspension keeps these open: a bulk job, an index build and a message.
{ echo id,state,row; for number in {1..4000}; do echo "$number,Open,$((number % 100))"; done; } >tickets.csv
quorate import tickets.csv --machine ticket
rm tickets.csv*
# One connection sends both requests, so that the job has little time.
post machines/ticket/bulk '{"event":"print","all":true}' \
  --next "${CURL_OPTIONS[@]}" --request POST "$QUORATE_ENDPOINTS/v1/machines/ticket/suspend"
prints '"status":"running"' quorate bulk list
quorate apply "$here/ticket-2.toml"
quorate propose payment/waiting capture --create --context '{"ticket":"1"}'
