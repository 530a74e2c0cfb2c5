"""Writes the generated modules, or with `--check`, fails if they are stale.

`types.py` comes from the server's OpenAPI document, and most of `_blocking` from the modules of
the same names in `_asyncio`, by removing `async` and `await`.
"""

import ast
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import unasync

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = ROOT / "src/quorate"
OPENAPI = ROOT / "../../crates/platform/server/openapi.json"
#: The schemas whose states and context get the types of a `Machine`.
GENERIC = (
    "Instance|InstanceSummary|ListPage|WaitOutcome_(reached|ended|incident)|Event_(?!defined).*"
)
#: The modules of `_blocking` that are derived from `_asyncio`.
BLOCKING = (
    "base",
    "batch",
    "client",
    "generated",
    "operations",
    "pager",
    "stream",
    "waits",
    "watch",
)
#: The names that differ there, besides those that unasync knows.
BLOCKING_NAMES = {
    "AsyncBase": "Base",
    "AsyncClient": "Client",
    "AsyncGenerated": "Generated",
    "AsyncOperations": "Operations",
    "AsyncStreamReader": "StreamReader",
    "AsyncWatch": "Watch",
    "AsyncWorker": "Worker",
    "aclose": "close",
}


def tool(*args: str, stdin: str) -> str:
    command = [sys.executable, "-m", *args]
    return subprocess.check_output(command, input=stdin, encoding="utf-8", cwd=ROOT)


def wire_types() -> str:
    document = json.loads(OPENAPI.read_text(encoding="utf-8"))
    schemas = document["components"]["schemas"]
    # The client adds this field, so that `outcome` discriminates all results of a batch.
    error = schemas["LineResult_error"]
    error["properties"]["outcome"] = {"type": "string", "enum": ["error"]}
    error["required"].append("outcome")
    # Only the events that are about a whole machine have no id.
    for outcome in (
        "created",
        "committed",
        "timed_out",
        "forced",
        "migrated",
        "rejected",
        "incident",
    ):
        event = schemas[f"Event_{outcome}"]
        event["properties"]["id"] = {"type": "string", "description": "The instance id."}
        event["required"].append("id")
    bases = {}
    for name, schema in schemas.items():
        if re.fullmatch(GENERIC, name):
            # Only a class can be generic, and `from` is a keyword, so a base class declares it.
            base = "TypedDict"
            if schema["properties"].pop("from", None):
                base = "_From" if "from" in schema["required"] else "_MaybeFrom"
                schema["required"] = [field for field in schema["required"] if field != "from"]
            bases["".join(word[0].upper() + word[1:] for word in name.split("_"))] = base
    code = tool(
        "datamodel_code_generator",
        "--input-file-type=openapi",
        "--output-model-type=typing.TypedDict",
        "--target-python-version=3.10",
        "--enum-field-as-literal=all",
        "--use-schema-description",
        "--use-field-description",
        "--no-use-closed-typed-dict",
        "--disable-future-imports",
        "--no-formatters",
        stdin=json.dumps(document),
    )
    blocks = []
    for node in ast.parse(code).body:
        block = ast.get_source_segment(code, node) or ""
        if isinstance(node, ast.ClassDef) and node.name in bases:
            parents = f"({bases[node.name]}, Generic[StateT, ContextT])"
            block = block.replace("(TypedDict)", parents, 1)
            block = re.sub(r"(?m)^(    (state|to): )str$", r"\1StateT", block)
            block = re.sub(r"(?m)^(    context: .*)dict\[str, Any\]", r"\1ContextT", block)
            block = block.replace("[InstanceSummary]", "[InstanceSummary[StateT, ContextT]]")
        elif isinstance(node, ast.ClassDef) and node.name == "Mutation":
            # A `TypedDict` is a `Mapping`, but not a `dict`.
            block = block.replace("dict[str, Any]", "Mapping[str, Any]")
            block = block.replace("    machine: str", "    machine: AnyMachine")
        elif isinstance(node, ast.ClassDef) and node.name in ("StreamRecord", "StreamPage"):
            block = block.replace("(TypedDict)", "(TypedDict, Generic[ItemT])", 1)
            block = block.replace("item: NotRequired[Any]", "item: NotRequired[ItemT]")
            block = block.replace("list[StreamRecord]", "list[StreamRecord[ItemT]]")
        elif isinstance(node, ast.AnnAssign):
            block = re.sub(rf"\b({'|'.join(bases)})\b", r"\1[StateT, ContextT]", block)
        if not isinstance(node, ast.Import | ast.ImportFrom):
            blocks.append(block)
    return """
'''The requests and responses of the HTTP API.

A newer server may send fields, codes and outcomes that are not listed here.
'''
from collections.abc import Mapping
from typing import Any, Generic, Literal, TypeAlias
from typing_extensions import NotRequired, TypedDict
from ._machine import AnyMachine, ContextT, StateT
from ._stream import ItemT

_From = TypedDict("_From", {"from": str})
_MaybeFrom = TypedDict("_MaybeFrom", {"from": NotRequired[str]})
""" + "\n".join(blocks)


def blocking_module(name: str) -> str:
    source = PACKAGE / "_asyncio" / name
    with tempfile.TemporaryDirectory() as output:
        rule = unasync.Rule(str(source.parent), output, BLOCKING_NAMES)
        unasync.unasync_files([str(source)], [rule])
        return Path(output, name).read_text(encoding="utf-8")


def main() -> None:
    header = "# Generated by scripts/generate.py{}. Do not edit.\n"
    modules = {"types.py": header.format("") + wire_types()}
    for name in (f"{module}.py" for module in BLOCKING):
        code = header.format(f" from _asyncio/{name}") + blocking_module(name)
        modules[f"_blocking/{name}"] = code
    for name, code in modules.items():
        path = PACKAGE / name
        for step in ("check", "--select=I", "--fix"), ("format",):
            code = tool("ruff", *step, "--quiet", f"--stdin-filename={path}", stdin=code)
        if "--check" not in sys.argv:
            path.write_text(code, encoding="utf-8")
        elif path.read_text(encoding="utf-8") != code:
            sys.exit(f"{path} is stale: run `cargo xtask generate`")


if __name__ == "__main__":
    main()
