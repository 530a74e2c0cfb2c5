"""Reads the cases of interop.rs, and prints those on which the oracle disagrees with Quorate."""

import json
import math
import re
import sys
from datetime import datetime


def cel(cases):
    from cel_expr_python import cel
    from cel_expr_python.ext import ext_math

    given, *cases = cases
    ctx = json.loads(given["ctx"])
    data = {"ctx": ctx, "id": "7", "now": given["now"]}
    # The Python binding cannot pass times in, so they become literals.
    times = {
        "ctx.due": f"timestamp('{ctx.pop('due')}')",
        "ctx.grace": f"duration('{ctx.pop('grace')}')",
        "time": f"(timestamp(0) + duration('{given['now']}ms'))",
        "created": f"(timestamp(0) + duration('{given['created']}ms'))",
    }
    time = re.compile(rf"\b({'|'.join(map(re.escape, times))})\b")

    def finite(number):
        if not math.isfinite(number):
            raise ValueError("not finite")
        return number

    types = cel.Type
    overload = cel.Overload("finite", types.DOUBLE, [types.DOUBLE], impl=finite)
    extension = cel.CelExtension("finite", [cel.FunctionDecl("finite", [overload])])
    env = cel.NewEnv(
        variables={"ctx": types.Map(types.STRING, types.DYN), "id": types.STRING, "now": types.INT},
        extensions=[ext_math.ExtMath(), extension],
    )
    activation = env.Activation(data)
    for text, ours in cases:
        result = env.compile(time.sub(lambda name: times[name[0]], text)).eval(activation)
        value = result.plain_value()
        theirs = None if result.type() == types.ERROR else json.dumps(value, sort_keys=True)
        yield text, ours and json.dumps(json.loads(ours), sort_keys=True), theirs


def cron(cases):
    from cronsim import CronSim, CronSimError

    for schedule, now, ours in cases:
        try:
            theirs = next(CronSim(schedule, datetime.fromisoformat(now))).strftime("%FT%TZ")
        except CronSimError:
            theirs = None
        yield f"{schedule} after {now}", ours, theirs


results = list({"cel": cel, "cron": cron}[sys.argv[1]](json.load(sys.stdin)))
wrong = sorted((case for case in results if case[1] != case[2]), key=lambda case: len(case[0]))
for case, ours, theirs in wrong[:30]:
    print(f"{case}\n    Quorate: {ours or 'error'}\n    oracle:  {theirs or 'error'}")
print(len(results) - len(wrong), "agree")
