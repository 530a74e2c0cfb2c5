"""The command `shop`: what it finds, what it says, and what it leaves behind."""

import shutil
import socket
from pathlib import Path

from quorate.testing import Server

from support import Shop


def test_it_explains_why_it_cannot_start(new_shop: Shop, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert f"cannot use port {port}" in new_shop.fail_to_start(f"--port={port}")

    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/uv").symlink_to(str(shutil.which("uv")))
    assert "`quorate` is not in PATH" in new_shop.fail_to_start(PATH=str(tmp_path / "bin"))

    path = new_shop.directory / "machines/checkout.toml"
    path.write_text(path.read_text().replace('onDone = "Shipping"', 'onDone = "Sending"'))
    assert "machines/checkout.toml:" in new_shop.fail_to_start()


def test_a_running_cluster_is_kept_and_an_edit_applies_to_new_orders_only(new_shop: Shop) -> None:
    path = new_shop.directory / "machines/checkout.toml"
    with Server() as server:
        new_shop.start(f"--cluster-port={server.endpoints.rpartition(':')[2]}")
        new_shop.post("old", "sofa")
        new_shop.wait("old", "Review")
        new_shop.stop()

        path.write_text(path.read_text().replace('task = "charge"', 'task = "bill"'))
        path.write_text(path.read_text().replace("[tasks.charge]", "[tasks.bill]"))
        for _ in range(2):
            new_shop.stop()
            new_shop.start(QUORATE_ENDPOINTS=server.endpoints)
            assert new_shop.banner["Machines"] == "parcel version 1, checkout version 2"
        assert "no handler for the task 'bill'" in new_shop.output()
        new_shop.send("old", "approve")
        new_shop.wait("old", "Completed")
