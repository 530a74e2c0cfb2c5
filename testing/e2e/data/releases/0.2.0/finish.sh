# Completes the work that `start.sh` has left open. Fails if anything is lost or applied twice.
source "$(dirname "$0")/common.sh"

# Waits until each instance is in the state.
reach() {
  local instance
  for instance in "${@:2}"; do
    quorate wait "$instance" --state "$1" --max-wait 3m --ignore-incidents
  done
}

quorate machine resume ticket
quorate task resume parcel/dispatch

# Without the remembered replies, a second payment would be rejected.
prints '"outcome":"committed"' quorate propose order/key pay --key pay-once
prints '"outcome":"committed"' pay_in_session
as_ann quorate propose order/unpaid pay --sign ann.key
work 5 parcel/dispatch
reach Rated order/{unpaid,key,session}
prints '"Shipped":6' quorate list parcel --count

# The leases still hold.
report trip "$(<running.lease)" '"action":"complete"'
report trip "$(<cancelling.lease)" '"action":"complete"'
quorate task retry trip/flight --all
work 1 trip/flight
work 8 trip/hotel
reach Reserved trip/{running,retrying,halfway}
for id in running retrying halfway; do
  quorate propose trip/$id confirm
done
quorate propose trip/reserved cancel
quorate incident retry trip/stuck
# Each night of three trips is cancelled once, and so is the flight of four.
work 9 trip/cancel_hotel
work 4 trip/cancel_flight
reach Undone trip/{reserved,undoing,stuck,cancelling}
prints '"tasks":[]' quorate task list trip

quorate stream append video/intro log '"done"' --lease "$(<encode.lease)"
report video "$(<encode.lease)" '"action":"complete"'
work 1 video/scan --key intro
quorate propose video/intro approve
reach Published video/intro
await prints '"tasks":[]' quorate task list video
prints '"total":1' quorate list video --count

prints '"yearly"' quorate get digest/news
quorate propose digest/news stop

for id in first second third; do
  reach Seated seat/$id
  quorate propose seat/$id leave
done

quorate create ticket/missing
quorate incident retry payment/lost
reach Paid ticket/{1,missing}
await prints '"Printed":3999' quorate list ticket --count
await prints '"id":"3907"' quorate list ticket --where 'ctx.row == 7' --order-by ctx.row
