"""Prints the answers in a conversation while they are written: `python follow.py ID`."""

import sys

import quorate

with quorate.Client() as client:
    tokens = client.read_stream("conversation", sys.argv[1], "tokens", follow=True)
    for record in tokens:
        if "item" in record:
            print(record["item"], end="", flush=True)
        elif record["ended"] == "completed":
            print()
        else:
            print(f"[discarded: {record['ended']}]")
    if tokens.end:
        print(f"[{tokens.end['state']}]")
