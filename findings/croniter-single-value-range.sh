#!/usr/bin/env bash
# croniter 8.0.1 reads a range whose ends are equal as the whole cycle: `0 3-3 * * *` fires every
# hour, and not once a day at 03:00 as in cronsim 2.9 and in Quorate. A program that builds
# schedules from a first and a last hour runs its job 24 times as often when the two are the same.
#
# Output seen:
#   croniter: ['15 11:00', '15 12:00', '15 13:00']
#   cronsim: ['16 03:00', '17 03:00', '18 03:00']
#
# So croniter is not the oracle for Quorate's schedules; cronsim is.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir"
"$dir/bin/pip" install -q --disable-pip-version-check croniter==8.0.1 cronsim==2.9

"$dir/bin/python" - <<'PYTHON'
from datetime import datetime
from itertools import islice

from croniter import croniter
from cronsim import CronSim

SCHEDULE, START = "0 3-3 * * *", datetime(2027, 3, 15, 10, 20)
theirs = [f"{time:%d %R}" for time in islice(croniter(SCHEDULE, START).all_next(datetime), 3)]
expected = [f"{time:%d %R}" for time in islice(CronSim(SCHEDULE, START), 3)]
print("croniter:", theirs)
print("cronsim:", expected)
assert theirs != expected, "the behaviour has changed"
PYTHON
