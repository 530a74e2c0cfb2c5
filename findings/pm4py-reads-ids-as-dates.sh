#!/usr/bin/env bash
# `format_dataframe` of pm4py 2.7.23 converts every column of strings that pandas can read as dates,
# not only the timestamp column. Case ids and activities are renamed without a warning, and cases
# whose ids are the same date are merged, which invents steps between them.
#
# Output seen:
#   ids: ['1001-01-01 00:00:00+00:00', '1002-01-01 00:00:00+00:00']
#   with format_dataframe: {('Open', 'Paid'): 1}
#   without: {}
#
# docs/guides/import-export.md therefore passes the names of the columns to each function instead.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install -q --disable-pip-version-check --no-compile --no-deps --target python \
  pm4py==2.7.23.11 pandas==3.1.2 numpy==2.4.6 networkx==3.6.1 packaging==26.4 python-dateutil==4.0.0

PYTHONPATH=python python3 - 2>/dev/null <<'PYTHON' | tee seen
import pandas, pm4py

def log(*ids):
    times = pandas.to_datetime(["2024-05-01T10:00:00Z", "2024-05-01T11:00:00Z"])
    return pandas.DataFrame({"id": ids, "to": ["Open", "Paid"], "time": times})

def formatted(*ids):
    return pm4py.format_dataframe(log(*ids), case_id="id", activity_key="to", timestamp_key="time")

print("ids:", list(formatted("1001", "1002")["case:concept:name"]))
print("with format_dataframe:", dict(pm4py.discover_dfg(formatted("2024-01", "2024-1"))[0]))
keys = {"case_id_key": "id", "activity_key": "to", "timestamp_key": "time"}
print("without:", dict(pm4py.discover_dfg(log("2024-01", "2024-1"), **keys)[0]))
PYTHON

diff seen - <<'EXPECTED'
ids: ['1001-01-01 00:00:00+00:00', '1002-01-01 00:00:00+00:00']
with format_dataframe: {('Open', 'Paid'): 1}
without: {}
EXPECTED
