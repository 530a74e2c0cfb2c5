"""Follows docs/tutorials/shop.md from top to bottom, as a reader would."""

import re
import subprocess

from support import COMMAND, REPOSITORY, TIMEOUT_SECONDS, Shop, eventually

GUIDE = REPOSITORY / "docs/tutorials/shop.md"
# A code block, with the line of text that comes before it.
BLOCK = re.compile(r"([^\n]*)\n+```(\w+)\n(.*?)```\n", re.DOTALL)


def lines_of(text: str) -> list[str]:
    """The lines of an output, without the notice that the CLI prints if a response is slow."""
    return [line for line in text.splitlines() if not line.startswith("waiting: ")]


def check_command(shop: Shop, command: str, expected: str) -> None:
    # In a terminal, curl shows no progress either.
    script = command.replace("curl localhost:8000", f"curl -sS {shop.banner['Shop']}")

    def run() -> list[str]:
        result = subprocess.run(
            script,
            shell=True,
            cwd=shop.root,
            env=shop.env | {"QUORATE_ENDPOINTS": shop.banner["Cluster"]},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        return lines_of(result.stdout)

    print("$", command)
    if "--json" in command or "-X POST" in command:
        assert run() == lines_of(expected)
    else:
        # A reader takes a moment between two commands, in which the saga moves on.
        eventually(run, lines_of(expected))


def test_the_guide_is_true(new_shop: Shop, database_url: str) -> None:
    shop = new_shop
    # The order that crashes resumes only when its lease has expired.
    checkout = shop.directory / "machines/checkout.toml"
    checkout.write_text(checkout.read_text().replace('lease = "5s"', 'lease = "2s"'))
    for introduction, language, text in BLOCK.findall(GUIDE.read_text()):
        edited = re.search(r"`(examples/shop/\S+)`:$", introduction)
        if language == "console":
            for example in re.split(r"^\$ ", text.replace("\\\n", ""), flags=re.MULTILINE)[1:]:
                check_command(shop, *example.split("\n", 1))
        elif text == f"{COMMAND}\n":
            shop.stop()
            shop.start()
        elif re.fullmatch(rf"DATABASE_URL=\S+ {COMMAND}\n", text):
            shop.stop()
            shop.start(DATABASE_URL=database_url)
        elif text.startswith("kill -9 "):
            shop.kill()
        elif edited and language == "diff":
            path = shop.root / edited[1]
            for hunk in text.split("\n\n"):
                lines = hunk.splitlines()
                old = "\n".join(line[1:] for line in lines if line[0] != "+")
                new = "\n".join(line[1:] for line in lines if line[0] != "-")
                assert path.read_text().count(old) == 1
                path.write_text(path.read_text().replace(old, new))
        elif edited:
            with (shop.root / edited[1]).open("a") as file:
                file.write(f"\n{text}")
        else:
            assert language != "sh", f"this test cannot follow: {text}"
    assert shop.banner["Machines"].endswith("checkout version 2"), "the guide has lost its edit"
    shop.stop()
    assert shop.cluster_has_ended()
