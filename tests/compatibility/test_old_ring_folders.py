"""Today's code runs and extends the folder that a release's `ring init` and `ring add` wrote.

The folder has secrets and private keys, so the released code writes it during the test.
"""

import shutil
import ssl
import tomllib
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from cluster.commands.common.api import Api
from cluster.local_ring.agent import free_port
from tests.compatibility.agent_process import Agent, export_release, run_in, wait_for
from tests.compatibility.test_old_lifecycle import RECORDED  # ring folders are as old
from tests.compatibility.test_stored_data import run

BACKUPS = "/mnt/backups"
SHARDS = 2  # not the default, so a new region must inherit it
SCRIPT = """
import sys
from click.testing import CliRunner
from cluster.cli import main

result = CliRunner().invoke(main, sys.argv[1:], catch_exceptions=False)
assert result.exit_code == 0, result.output
"""


def contents(folder):
    """The target of each link and the bytes of each file, by relative path."""
    return {
        str(path.relative_to(folder)): path.readlink() if path.is_symlink() else path.read_bytes()
        for path in folder.rglob("*")
        if not path.is_dir()
    }


def installed(ring, region):
    """Today's agent on a copy of a region's folder, with its paths moved next to the ring's."""
    (machine := ring.with_name(region)).mkdir()
    agent = Agent(machine, region, datetime.now(UTC).isoformat())
    agent.config = shutil.copytree(ring / region, machine / "etc") / "agent.toml"
    text = agent.config.read_text()
    settings = tomllib.loads(text)
    text = text.replace(settings["agent"]["data_dir"], str(agent.data_dir))
    agent.config.write_text(text.replace(BACKUPS, str(ring.with_name("store"))))
    token = (ring / "operator.token").read_text().strip()
    tls = ssl.create_default_context(cafile=ring / "ca.pem")
    agent.api = Api(settings["ring"]["advertise"], token, as_json=True, tls=tls)
    return agent


@pytest.mark.parametrize("name", RECORDED)
def test_added_region_joins_with_the_existing_credentials(name, tmp_path):
    ring, tree = tmp_path / "ring", export_release(name, tmp_path)
    (tmp_path / "store").mkdir()
    hosts = {region: f"127.0.0.1:{free_port(count=SHARDS)}" for region in ("eu", "us", "ap")}
    options = "--dir", ring, "--backup", BACKUPS, "--shards", str(SHARDS)
    run_in(tree, SCRIPT, "ring", "init", f"eu={hosts['eu']}", *options)
    with ExitStack() as running:
        eu = running.enter_context(installed(ring, "eu"))
        eu.start()
        eu.write("counters", {"member": "visits", "add": 3})
        run_in(tree, SCRIPT, "ring", "add", f"us={hosts['us']}", "--dir", ring)
        before = contents(ring)

        run("ring", "add", f"ap={hosts['ap']}", "--dir", ring)
        after = contents(ring)
        for region in ("eu", "us"):
            file = f"{region}/agent.toml"
            expected = tomllib.loads(before.pop(file).decode())
            expected["ring"]["seeds"] = [f"https://{host}" for host in hosts.values()]
            assert tomllib.loads(after[file].decode()) == expected
        assert [file for file in before if after.get(file) != before[file]] == []

        ap = running.enter_context(installed(ring, "ap"))
        ap.start()
        wait_for(lambda: ap.scores("counters"), {"visits": 3})
