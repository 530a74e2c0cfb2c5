#!/usr/bin/env bash
# The type checker of cel-expr-python 0.1.4 (cel-cpp) can give a map literal the type of one value,
# although another value is `dyn`. Whether it does depends on the order of the entries, so it accepts
# one of two expressions that mean the same. Unchecked, both evaluate to 2.
#
# Output seen:
#   {'a': dyn(1), 'b': 'x'}.a + 1: unchecked 2, checked 2
#   {'b': 'x', 'a': dyn(1)}.a + 1: unchecked 2, checked refused
#
# Quorate has no `dyn`, and gives each member of such a literal its own type.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir"
"$dir/bin/pip" install -q --disable-pip-version-check cel-expr-python==0.1.4

"$dir/bin/python" - <<'PYTHON'
from cel_expr_python import cel

env, results = cel.NewEnv(), []
for text in ["{'a': dyn(1), 'b': 'x'}.a + 1", "{'b': 'x', 'a': dyn(1)}.a + 1"]:
    unchecked = env.compile(text, disable_check=True).eval().plain_value()
    try:
        results.append(env.compile(text).eval().plain_value())
    except RuntimeError:
        results.append("refused")
    print(f"{text}: unchecked {unchecked}, checked {results[-1]}")
assert results == [2, "refused"], "the behaviour has changed"
PYTHON
