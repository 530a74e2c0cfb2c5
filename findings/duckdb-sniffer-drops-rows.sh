#!/usr/bin/env bash
# DuckDB 2.0.1 can guess that `#` starts a comment in a valid CSV file (RFC 4180 has no comments). It
# then drops a complete row whose first cell starts with `#`, and reports nothing. Stating the header,
# the delimiter, the quote and the escape character does not prevent that; only `comment = ''` does.
#
# Output seen, for the ids #1, 2 and 3:
#   defaults: ['2', '3']
#   dialect: ['2', '3']
#   dialect and comment: ['#1', '2', '3']
#
# docs/guides/import-export.md therefore passes `comment = ''` too.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir"
"$dir/bin/pip" install -q --disable-pip-version-check duckdb==2.0.1
cd "$dir"
printf 'id,state,note\n#1,Open,a\n2,Open,b\n3,Open,c\n' > rows.csv

"$dir/bin/python" - <<'PYTHON'
import duckdb

DIALECT = """, all_varchar = true, header = true, delim = ',', quote = '"', escape = '"'"""
CASES = {"defaults": "", "dialect": DIALECT, "dialect and comment": DIALECT + ", comment = ''"}
counts = []
for name, options in CASES.items():
    ids = [str(row[0]) for row in duckdb.sql(f"FROM read_csv('rows.csv'{options})").fetchall()]
    print(f"{name}: {ids}")
    counts.append(len(ids))
assert counts == [2, 2, 3], "the behaviour has changed"
PYTHON
